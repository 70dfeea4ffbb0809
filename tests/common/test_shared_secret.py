"""Tests the cluster secret that the nodes of a plain `docker compose up` generate."""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Barrier

import pytest

from mufakat_server.common.settings.config import SettingsError
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.settings.variable_names import SHARED_SECRET_VARIABLE


def secret_of(file: Path, **environ: str) -> str:
    return load_settings({SHARED_SECRET_VARIABLE: str(file), **environ}).cluster_secret


def test_nine_nodes_that_all_miss_the_file_agree_on_one_secret(tmp_path, monkeypatch):
    file, all_have_written = tmp_path / "secret", Barrier(9, timeout=30)
    monkeypatch.setattr(os, "fsync", lambda _: all_have_written.wait())

    with ThreadPoolExecutor(9) as nodes:
        (secret,) = set(nodes.map(secret_of, [file] * 9))

    assert re.fullmatch("[0-9a-f]{64}", secret)
    assert secret_of(file) == secret
    assert ([*tmp_path.iterdir()], file.stat().st_mode & 0o777) == ([file], 0o600)


def test_each_cluster_gets_another_secret(tmp_path):
    assert secret_of(tmp_path / "one") != secret_of(tmp_path / "other")


def test_given_secret_wins_and_creates_no_file(tmp_path):
    assert secret_of(tmp_path / "secret", MUFAKAT_CLUSTER_SECRET="s" * 16) == "s" * 16
    assert [*tmp_path.iterdir()] == []


@pytest.mark.parametrize("content", [b"", b"cut", b"\0" * 65, b"\xff" * 65], ids=["empty", "cut", "zeros", "binary"])
def test_damaged_file_stops_the_node_and_is_kept(tmp_path, content):
    """A new secret would silently separate this node from the running ones."""
    file = tmp_path / "secret"
    file.write_bytes(content)

    with pytest.raises(SettingsError, match=r"is damaged\. Delete that file, and restart all nodes"):
        secret_of(file)

    assert file.read_bytes() == content


def test_missing_volume_stops_the_node(tmp_path):
    with pytest.raises(SettingsError, match=r"^MUFAKAT_CLUSTER_SECRET: is not set, and .* cannot be used"):
        secret_of(tmp_path / "missing" / "secret")
