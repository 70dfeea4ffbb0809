"""Tests `mufakat wal`, and the arguments of `backup` and `restore`. Errors give a message, never a traceback."""

import errno
import os
from pathlib import Path

import pytest

from mufakat_server.raft.storage.files import RealFiles
from mufakat_server.raft.storage.side_directories import DAMAGED_SUFFIX, put_aside
from tests.raft.storage.builders import filled, segments
from tests.services.disks import damage_log
from tests.services.tools.commands import run, told


def test_a_repaired_node_verifies_as_clean(tmp_path):
    """The folder that the repair moved aside is mentioned, but it is checked only if its own path is given."""
    filled(tmp_path / "a node" / "lock")
    filled(tmp_path / "a node" / "queue")
    aside = put_aside(tmp_path / "a node" / "queue", DAMAGED_SUFFIX)
    damage_log(aside)

    node, itself = run("wal", "verify", tmp_path / "a node"), run("wal", "verify", aside)
    dumped = run("wal", "dump", tmp_path / "a node")

    assert (node.exit_code, itself.exit_code, dumped.exit_code) == (0, 1, 0)
    assert "DAMAGED" not in node.output and "DAMAGED" in itself.output
    for result in (node, dumped):
        assert f"note: skipped, because no node uses it: '{aside}'" in told(result)


def test_the_error_names_a_moved_aside_folder_if_no_other_data_exists(tmp_path):
    filled(tmp_path / "lock")
    aside = put_aside(tmp_path / "lock", DAMAGED_SUFFIX)

    result = run("wal", "verify", tmp_path)

    assert result.exit_code == 2
    assert told(result).endswith(f"To inspect a folder that was moved aside, give its path: {aside}.")


@pytest.mark.parametrize("command", ["verify", "dump"])
def test_an_unreadable_file_gives_a_short_error(command, tmp_path, monkeypatch):
    def refuse(self: RealFiles, path: Path) -> None:
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))

    filled(tmp_path / "lock")
    monkeypatch.setattr(RealFiles, "open_readonly", refuse)

    result = run("wal", command, tmp_path)

    assert result.exit_code == 1
    assert f"{tmp_path / 'lock'}" in told(result)
    assert told(result).endswith("cannot be read: permission denied.")


def test_a_segment_that_is_a_folder_gives_a_short_error(tmp_path):
    """Opening a folder for reading succeeds. Only the read fails, and its OS error has no file name."""
    filled(tmp_path / "lock")
    last = segments(tmp_path / "lock")[-1]
    last.unlink()
    last.mkdir()

    result = run("wal", "verify", tmp_path)

    assert result.exit_code == 1
    assert told(result) == f"{last} cannot be read: is a directory."


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["backup", "--keep", "7", "x.backup"], "--keep needs an existing folder"),
        (["backup", "--group", "lock", "--id", "node1", "x.backup"], "--id requires --data-dir."),
        (["backup", "--data-dir", ".", "--node", "localhost:1", "x.backup"], "--node is for a running node"),
        (["backup", "--data-dir", ".", "--id", "no id", "/tmp/x.backup"], "--id: 'no id' is not a node id"),
        (["restore"], "Specify the FILE to restore from."),
        (["restore", "--abandon", __file__], "--abandon takes no other arguments"),
    ],
)
def test_invalid_arguments_are_rejected(arguments, problem):
    result = run(*arguments)

    assert result.exit_code == 2
    assert problem in told(result)
