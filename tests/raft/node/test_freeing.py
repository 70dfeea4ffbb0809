"""Tests that an old state is freed completely, in short steps, and never while other code uses it."""

import asyncio
import gc
import sys
import weakref
from itertools import pairwise

import pytest

from mufakat_server.raft.snapshots import snapshotter
from mufakat_server.raft.snapshots.freeing import STEP_OBJECTS, OldState
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.cache.replicated.commands import PutMany
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.queue.replicated.model.commands import EnqueueBatch

COMMANDS = {
    "lock": lambda n: Acquire(f"key{n}", f"owner{n}", True, 600_000),
    "queue": lambda n: EnqueueBatch(((f"queue{n % 200}", b'"%d"' % n, 0, 0, 0),)),
    "cache": lambda n: PutMany(((f"key{n}", b'"%d"' % n, None, None),), "n1"),
}


def filled(group, count):
    machine = SERVICES[group].replicated()
    for index, command in enumerate([RaiseVersion(KNOWN), *map(COMMANDS[group], range(count))], 1):
        assert machine.apply(ApplyContext(index, index), encode_command(command))["ok"]
    return machine


@pytest.fixture
def without_collector():
    gc.disable()
    yield
    gc.enable()


@pytest.mark.long
@pytest.mark.parametrize("group", COMMANDS)
def test_state_is_freed_in_short_steps(group, without_collector):
    before = sys.getallocatedblocks()
    old = OldState(filled(group, 30_000).drop())
    assert not old.is_in_use()

    blocks = [sys.getallocatedblocks(), *(sys.getallocatedblocks() for _ in old.free()), sys.getallocatedblocks()]

    assert blocks[-1] - before < (blocks[0] - before) / 20
    assert max(a - b for a, b in pairwise(blocks)) < 10 * STEP_OBJECTS


@pytest.mark.parametrize("group", COMMANDS)
def test_snapshot_in_progress_is_not_changed(group):
    machine = filled(group, 300)
    expected, chunks = list(machine.snapshot()), machine.snapshot()

    list(OldState(machine.drop()).free())

    assert list(chunks) == expected


@pytest.mark.parametrize("group", ["queue", "cache"])
def test_state_is_in_use_while_a_reader_has_its_store(group):
    machine = filled(group, 10)
    store = machine.inner.store
    old = OldState(machine.drop())

    assert old.is_in_use()
    del store
    assert not old.is_in_use()


@pytest.mark.long
async def test_dead_cycle_does_not_keep_the_state(monkeypatch):
    """The reader outlives the first wait, and then becomes garbage of the oldest generation."""
    monkeypatch.setattr(snapshotter, "READERS_WAIT_SECONDS", 0.001)
    monkeypatch.setattr(snapshotter, "READERS_POLL_SECONDS", 0.001)
    machine = filled("cache", 10)
    state, reader = weakref.ref(machine.inner), [machine.inner.store]
    reader.append(reader)
    old = OldState(machine.drop())
    assert not await snapshotter._free(old, 0.001)

    del reader
    assert old.is_in_use()
    async with asyncio.timeout(30):
        await snapshotter._free_later(old)

    assert state() is None
