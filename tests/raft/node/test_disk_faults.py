"""Tests how a node handles a full or failing disk, and how it recovers."""

import asyncio
import errno
from contextlib import suppress

import pytest
from structlog.testing import capture_logs

from mufakat_server.raft.errors import OutcomeUnknown, StorageFailed
from mufakat_server.raft.node import node as node_module
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.raft.snapshots import snapshotter
from tests.helpers import eventually
from tests.raft.node.group import Group


async def fill(group: Group, node: RaftNode) -> None:
    """Fills the node's disk and proposes a write, then waits until the node notices."""
    group.files[node.id].full = True
    other = next(each for each in group.nodes.values() if each is not node)
    writing = asyncio.ensure_future(other.propose(b"notice"))
    await eventually(lambda: node.condition.is_disk_full)
    # The write may stay pending until the request timeout.
    writing.cancel()
    await asyncio.gather(writing, return_exceptions=True)


async def caught_up(group: Group) -> list[bytes]:
    """Waits until all nodes have applied the same commands, and returns the commands."""
    nodes = list(group.nodes.values())
    await group.leader()
    await nodes[0].propose(b"last")
    await eventually(lambda: all(node.machine.commands[-1:] == [b"last"] for node in nodes))
    assert len({tuple(node.machine.commands) for node in nodes}) == 1
    return nodes[0].machine.commands


@pytest.mark.catches("full_disk_is_never_forgotten")
async def test_node_with_a_full_disk_rejects_writes_and_resumes_without_loss(group, leader):
    """503 `storage_failed` means that the write was not done, so the client can try another node at once."""
    written = [b"%d" % number for number in range(20)]
    for command in written[:10]:
        await leader.propose(command)
    with capture_logs() as lines:
        await fill(group, leader)
        is_told = {"event": "the disk is full: this node refuses writes"}.items()
        await eventually(lambda: any(is_told <= line.items() for line in lines))
    other = await group.leader_after(leader)
    for command in written[10:]:
        await other.propose(command)
    with pytest.raises(StorageFailed):
        await leader.propose(b"refused")
    assert "disk is full" in leader.status().not_ready_reason

    group.files[leader.id].full = False
    await eventually(lambda: not leader._is_write_blocked)
    commands = await caught_up(group)
    await leader.propose(b"served again")

    assert [command for command in commands if command in (*written, b"refused")] == written
    assert leader.status().not_ready_reason == ""
    assert not group.fatal


async def test_memory_use_stays_bounded_while_the_disk_is_full(group, follower, monkeypatch):
    """A follower gets 20 heartbeats per second. Once its disk queue reaches the limit, they add nothing to it."""
    writes = 5
    monkeypatch.setattr(node_module, "DISK_WAITING_MAX", 20)
    await fill(group, follower)
    other = next(node for node in group.nodes.values() if node is not follower)
    for number in range(writes):
        await other.propose(b"%d" % number)
    await eventually(lambda: follower.disk.statistics().waiting >= 20)

    await asyncio.sleep(1)

    # Entries are queued even above the limit: these writes and the write from `fill`.
    assert follower.disk.statistics().waiting <= 20 + writes + 1
    group.files[follower.id].full = False
    await eventually(lambda: follower.disk.statistics().waiting == 0)
    assert (await caught_up(group))[-1] == b"last"


async def test_failed_sync_stops_the_node(group, leader):
    """Known bug 54: the contents of the disk are unknown. The other nodes may still commit the pending write."""
    group.files[leader.id].broken = True

    with suppress(StorageFailed, OutcomeUnknown):
        await leader.propose(b"perhaps")
    await eventually(lambda: group.fatal)
    with pytest.raises(StorageFailed):
        await leader.propose(b"refused")

    assert [error.errno for error in group.fatal] == [errno.EIO]


async def test_snapshot_is_abandoned_on_a_full_disk_and_retried_later(monkeypatch):
    """Known bug 48: a failed snapshot must not disable the trigger."""
    monkeypatch.setattr(snapshotter, "RETRY_ENTRIES", 20)
    async with Group(snapshot_entries=50, snapshot_retain_entries=10) as group:
        leader = await group.leader()
        files = group.files[leader.id]
        files.no_new_files = True
        for number in range(60):
            await leader.propose(b"%d" % number)
        given_up = leader.snapshotter.taken == 0

        files.no_new_files = False
        for number in range(60, 120):
            await leader.propose(b"%d" % number)
        await eventually(lambda: leader.core.log.snapshot.index >= 50)

        assert given_up
        assert not group.fatal


async def test_disk_failure_during_shutdown_is_reported(group, follower):
    """The shutdown completes, and `on_fatal` receives the error."""
    await follower.propose(b"x")
    group.files[follower.id].broken = True

    await follower.stop(handover_s=0)

    assert [error.errno for error in group.fatal] == [errno.EIO]
