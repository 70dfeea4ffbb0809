"""Tests the `mufakat` command with an imitation of what click and asyncio do on Windows."""

import errno
import subprocess
import sys
from unittest.mock import Mock

import pytest
from aiohttp import ClientConnectorError

import mufakat.sync
from mufakat._connection.link import why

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
@pytest.mark.nightly_except("*-mufakat_cli.entry")
def test_keys_and_values_arrive_unchanged(node, node_in_environment, tmp_path, monkeypatch, entry, key, value):
    monkeypatch.setenv("USERPROFILE", r"C:\Users\ana")
    (tmp_path / "users.csv").touch()
    command = [sys.executable, "-c", LIKE_WINDOWS.format(entry=entry), "cache", "put", key, value]

    subprocess.run(command, cwd=tmp_path, check=True, timeout=60)

    with mufakat.sync.connect(node) as client:
        assert value == client.cache().get(key)
        client.cache().delete(key)


def windows_error(kind: type[OSError], code: int, text: str) -> OSError:
    """Returns an error of asyncio's default loop on Windows, which has no matching errno."""
    error = kind(errno.EINVAL, text)
    error.winerror = code
    return error


@pytest.mark.parametrize(
    ("cause", "said"),
    [
        (windows_error(ConnectionRefusedError, 1225, "The remote computer refused"), "Connection refused"),
        (windows_error(OSError, 121, "The semaphore timeout has expired"), "The semaphore timeout has expired"),
        # The selector loop passes on the code of Winsock.
        (ConnectionRefusedError(10061, "Connect call failed ('127.0.0.1', 8000)"), "Connection refused"),
        (OSError(errno.EHOSTUNREACH, "Connect call failed ('10.0.0.1', 8000)"), "No route to host"),
    ],
)
def test_a_connection_error_gives_its_real_reason(cause, said):
    assert said == why(ClientConnectorError(Mock(), cause))
