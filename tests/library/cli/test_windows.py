"""Tests the `mufakat` command with an imitation of what click and asyncio do on Windows."""

import subprocess
import sys

import pytest

import mufakat.sync

#: click expands the arguments if `os.name` is "nt". Other modules would fail with that name, so only click sees it.
LIKE_WINDOWS = """
import ntpath, os, click.core, click.utils
class Windows:
    name, path = "nt", ntpath
    def __getattr__(self, name): return getattr(os, name)
click.core.os = click.utils.os = Windows()
from {entry} import main
main()
"""


@pytest.mark.long
@pytest.mark.parametrize("entry", ["mufakat_cli.entry", "mufakat_server.services.cli.entry"])
@pytest.mark.parametrize(("key", "value"), [("a$$b", "%MUFAKAT_NODES% $MUFAKAT_NODES 100%%"), ("~", "*.csv")])
def test_keys_and_values_arrive_unchanged(node, node_in_environment, tmp_path, monkeypatch, entry, key, value):
    monkeypatch.setenv("USERPROFILE", r"C:\Users\ana")
    (tmp_path / "users.csv").touch()
    command = [sys.executable, "-c", LIKE_WINDOWS.format(entry=entry), "cache", "put", key, value]

    subprocess.run(command, cwd=tmp_path, check=True, timeout=60)

    with mufakat.sync.connect(node) as client:
        assert value == client.cache().get(key)
        client.cache().delete(key)
