"""Tests that recovering a large log takes only seconds."""

import gc
import time
from pathlib import Path

import pytest

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Entry, EntryKind
from mufakat_server.raft.storage import open_storage

ENTRIES = 200_000
#: CPU time, so that a busy host does not fail the test.
RECOVERY_SECONDS_MAX = 3.0


@pytest.mark.nightly
def test_200_000_entries_recover_within_3_seconds(tmp_path: Path) -> None:
    """This is twice the largest number of entries between two snapshots."""
    storage, _ = open_storage(tmp_path)
    for first in range(1, ENTRIES + 1, 10_000):
        batch = tuple(Entry(index, 1, index, EntryKind.COMMAND, b"x" * 100) for index in range(first, first + 10_000))
        storage.write([Persist(None, batch)])
    storage.close()
    del batch

    # Keep the objects of earlier tests out of garbage collections during the measurement.
    gc.collect()
    gc.freeze()
    began = time.process_time()
    storage, recovered = open_storage(tmp_path)
    seconds = time.process_time() - began
    gc.unfreeze()
    storage.close()

    print(f"{ENTRIES} entries in {seconds:.2f} s")
    assert len(recovered.entries) == ENTRIES
    assert seconds < RECOVERY_SECONDS_MAX
