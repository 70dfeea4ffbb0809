"""Fixtures of the storage tests."""

import pytest

from mufakat_server.raft.storage import snapshot_file


@pytest.fixture
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes even small snapshots take several writes, with a sync between them."""
    monkeypatch.setattr(snapshot_file, "BLOCK_BYTES", 1024)
    monkeypatch.setattr(snapshot_file, "SYNC_BYTES", 1500)
