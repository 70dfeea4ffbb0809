"""Fixtures of the storage tests."""

import pytest

from mufakat_server.raft.storage import payload_file, payloads, snapshot_file
from tests.raft.storage.payload_workloads import LIMITS


@pytest.fixture
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes even small snapshots take several writes, with a sync between them."""
    monkeypatch.setattr(snapshot_file, "BLOCK_BYTES", 1024)
    monkeypatch.setattr(snapshot_file, "SYNC_BYTES", 1500)


@pytest.fixture
def small_payload_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a few payloads fill a file, which takes several writes."""
    monkeypatch.setattr(payload_file, "BLOCK_BYTES", 400)
    for name, value in LIMITS.items():
        monkeypatch.setattr(payloads, name, value)
