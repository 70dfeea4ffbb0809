"""Tests the real files on imitations of file systems that lack a feature."""

import pytest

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
