"""Tests the real files on imitations of file systems that lack a feature."""

import os
from contextlib import closing
from itertools import pairwise

import pytest

from mufakat_server.raft.storage.files import REAL_FILES
from mufakat_server.raft.storage.segment import SegmentWriter
from tests.raft.storage.builders import recover, reopen
from tests.raft.storage.oracle import Oracle
from tests.raft.storage.workloads import leaders_snapshot, own_snapshots, rotate
from tests.windows_drive import imitate_windows_drive


@pytest.mark.parametrize("work", [rotate, own_snapshots, leaders_snapshot])
def test_no_file_is_renamed_while_it_is_open(tmp_path, monkeypatch, work):
    renamed_while_open = imitate_windows_drive(monkeypatch.setattr)
    oracle = Oracle(reopen(tmp_path)[0])

    work(oracle)
    oracle.storage.close()

    assert oracle.last_index == recover(tmp_path).entries[-1].index
    assert set() == renamed_while_open


def test_each_range_of_a_segment_is_reserved_only_once(tmp_path, monkeypatch):
    """If the file system lacks fallocate, glibc visits every block of the range."""
    ranges = []
    monkeypatch.setattr(os, "posix_fallocate", lambda _, at, size: ranges.append((at, at + size)), raising=False)
    path = tmp_path / "1.wal"

    with closing(SegmentWriter.create(REAL_FILES, path, b"head", seed=1, ahead_bytes=4096)) as writer:
        for _ in range(3):
            writer.append(b"x" * 4096)

    assert list(pairwise([0, 4, 8192, 12288, 16384])) == ranges
    assert b"head" + b"x" * 12288 + bytes(4092) == path.read_bytes()


def test_reserving_less_than_the_size_changes_nothing(tmp_path):
    with closing(REAL_FILES.create(tmp_path / "file")) as file:
        file.write(0, b"data")

        file.preallocate(4)
        file.preallocate(2)

        assert b"data" == file.read(0, 100)
