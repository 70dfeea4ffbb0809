"""Tests the error and the advice that a node logs when it exits on a fatal error
(services/base/node/exit_reasons.py)."""

import errno
import os
import socket
from collections.abc import Callable
from unittest.mock import Mock

import pytest

from mufakat_server.raft.storage.files import RealFile, RealFiles
from mufakat_server.services.app import CANNOT_LISTEN_CODE
from mufakat_server.services.base.node.exit_reasons import advice_for, describe
from tests.services.base.failing_start import last_line, serve


def fail(*arguments: object) -> None:
    raise OSError(errno.EIO, os.strerror(errno.EIO))


def failure(call: Callable[[], object]) -> BaseException:
    with pytest.raises(OSError) as raised:
        call()
    return raised.value


@pytest.mark.parametrize(
    ("number", "said"),
    [
        (errno.EMFILE, "ulimit -n"),
        (errno.ENFILE, "ulimit -n"),
        (errno.EIO, "SMART"),
        (errno.ENXIO, "SMART"),
        (errno.ENODEV, "SMART"),
        (errno.EACCES, "chown"),
        (errno.EPERM, "chown"),
        (errno.EROFS, "read-only"),
        (errno.ENOTDIR, "a folder is expected there, but it is a file"),
        (errno.EEXIST, "a folder is expected there, but it is a file"),
        (errno.EISDIR, "a file is expected there, but it is a folder"),
        (errno.ENOENT, "deleted"),
        (errno.ENAMETOOLONG, "too long"),
        (errno.ENOSPC, "Free some space"),
        (errno.EINVAL, "Fix the cause of the error"),
    ],
)
def test_each_errno_has_specific_advice(number, said):
    """The advice must not blame the disk for wrong permissions or a lack of file descriptors."""
    error = OSError(number, os.strerror(number), "/data/lock/1.wal")

    assert said in advice_for(error)
    assert ("SMART" in advice_for(error)) == (said == "SMART")
    assert describe(error) == f"/data/lock/1.wal: {os.strerror(number)}"


@pytest.mark.parametrize("call", ["pread", "pwrite", "fdatasync", "ftruncate", "posix_fallocate", "fstat"])
def test_errors_on_an_open_file_include_its_path(tmp_path, monkeypatch, call):
    """Python adds the path to errors from `open`, but not to errors from calls on a descriptor."""
    if not hasattr(os, call):
        pytest.skip("not on this system")
    path = tmp_path / "1.wal"
    file = RealFile(path, os.O_RDWR | os.O_CREAT)
    uses = {
        "pread": lambda: file.read(0, 1),
        "pwrite": lambda: file.write(0, b"x"),
        "fdatasync": file.sync,
        "ftruncate": lambda: file.truncate(0),
        "posix_fallocate": lambda: file.preallocate(1),
        "fstat": file.size,
    }
    with monkeypatch.context() as patched:
        patched.setattr(os, call, fail)
        error = failure(uses[call])
    file.close()

    assert describe(error) == f"{path}: Input/output error"


def test_the_error_names_a_directory_that_cannot_be_synced(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", fail)

    error = failure(lambda: RealFiles().sync_directory(tmp_path))

    assert describe(error) == f"{tmp_path}: Input/output error"


def test_a_file_system_without_directory_sync_is_named_as_the_cause(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.EINVAL, os.strerror(errno.EINVAL))))

    error = failure(lambda: RealFiles().make_directory(tmp_path / "data"))

    assert describe(error) == f"{tmp_path}: Its file system cannot sync a folder"
    assert "choose another folder with MUFAKAT_DATA_DIR" in advice_for(error)


@pytest.mark.long
@pytest.mark.cluster
def test_a_node_reports_the_port_that_is_in_use(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        code, output = serve(
            tmp_path, MUFAKAT_CLUSTER="node1=127.0.0.1:8000", MUFAKAT_CLIENT_PORT=str(port), MUFAKAT_PEER_PORT="1"
        )

    last = last_line(output)
    assert code == CANNOT_LISTEN_CODE
    assert last["error"] == f"cannot listen on 127.0.0.1:{port}: Address already in use"
    assert "another program listens there" in last["advice"]


@pytest.mark.cluster
@pytest.mark.long
def test_an_unwritable_log_file_gives_a_short_error(tmp_path):
    log = tmp_path / "nowhere" / "node.log"

    code, output = serve(tmp_path, MUFAKAT_LOG_FILE=str(log))

    last = last_line(output)
    assert code == 1
    assert "MUFAKAT_LOG_FILE" in last["advice"]
    assert last["error"] == f"{log}: No such file or directory"


@pytest.mark.long
@pytest.mark.cluster
def test_the_last_log_line_gives_the_reason_for_the_exit(tmp_path):
    (tmp_path / "data").touch()
    log = tmp_path / "node.log"

    code, output = serve(tmp_path, MUFAKAT_DATA_DIR=str(tmp_path / "data"), MUFAKAT_LOG_FILE=str(log))

    assert (code, output) == (1, "")
    last = last_line(log.read_text())
    assert last["event"] == "ended, because it was not safe to continue"
    assert last["error"] == f"{tmp_path}/data: File exists"
    assert "MUFAKAT_DATA_DIR" in last["advice"]
