"""Tests snapshot transfers that fail or are slow, and the status that the follower reports."""

import asyncio
import re
from unittest.mock import AsyncMock, patch
from zlib import crc32

import pytest

from mufakat_server.raft.admission.group_identity import restored_group_id
from mufakat_server.raft.core.messages import AppendEntriesReply, InstallSnapshot
from mufakat_server.raft.core.types import Configuration, SnapshotMeta
from mufakat_server.raft.messaging.peer_messages import SnapshotChunk, SnapshotChunkReply
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.raft.snapshots import transfer
from mufakat_server.raft.transport.codec import decode_chunk_reply, encode_chunk_reply
from tests.helpers import eventually
from tests.raft.node.group import Group
from tests.raft.storage.workloads import snapshot_file


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transfer, "CHUNK_BYTES", 500)


@pytest.fixture
async def group():
    async with Group(snapshot_entries=50, snapshot_retain_entries=5) as group:
        yield group


@pytest.fixture
async def lagging(group, leader, follower) -> str:
    """Crashes a follower and compacts the entries that it lacks. Returns the follower's id."""
    await leader.propose(b"everybody has this")
    await eventually(lambda: follower.machine.commands)
    await group.crash(follower.id)
    last = leader.core.log.last_index
    while leader.core.log.first_index <= last + 50:
        await leader.propose(b"x" * 40)
    return follower.id


def has_all(node: RaftNode, leader: RaftNode) -> bool:
    return node.machine.commands == leader.machine.commands


@pytest.mark.long
async def test_transfer_ends_if_the_replies_show_no_progress(group, lagging):
    deliver = group.network.deliver_chunk = AsyncMock(return_value=SnapshotChunkReply(0))
    group.start(lagging)
    await eventually(lambda: deliver.call_count)
    await asyncio.sleep(0.3)

    # Attempts start after 0, 50, 150, 350 ms, ... and send a few chunks each. Without a limit there were
    # thousands.
    assert deliver.call_count <= 10 * (transfer.SETBACKS_MAX + 1)


@pytest.mark.long
@pytest.mark.catches("transfer_of_a_snapshot_ends_untold")
async def test_follower_with_a_full_disk_reports_it_and_the_leader_backs_off(group, leader, lagging):
    deliver = group.network.deliver_chunk = AsyncMock(wraps=group.network.deliver_chunk)
    returned = group.start(lagging)
    group.files[lagging].no_new_files = True
    await eventually(lambda: "not enough disk space" in returned.status().not_ready_reason)
    await asyncio.sleep(0.3)

    # Each attempt sends two chunks. The limit leaves a margin for a slow host.
    assert deliver.call_count <= 20
    assert not [name for name in group.files[lagging].contents if name.suffix == ".part"]
    assert not group.fatal

    group.files[lagging].no_new_files = False
    # This timeout runs on the group's clock, so a failure takes little real time.
    await asyncio.wait_for(eventually(lambda: returned.status().ready and has_all(returned, leader)), 30)
    assert not group.fatal


@pytest.mark.long
async def test_node_that_is_far_behind_is_not_ready_and_catches_up_with_one_snapshot(group, leader, lagging):
    """The follower has applied all of its own entries, so only the leader's commit index shows its lag. The leader
    must keep the entries after the transferred snapshot, even while it takes newer snapshots."""
    may_go_on = asyncio.Event()
    asked = asyncio.Event()
    deliver = group.network.deliver_chunk

    async def wait(chunk: SnapshotChunk) -> SnapshotChunkReply:
        if chunk.data:
            asked.set()
            await may_go_on.wait()
        return await deliver(chunk)

    group.network.deliver_chunk = wait
    returned = group.start(lagging)
    await asked.wait()
    status = returned.status()

    assert leader.core.log.commit_index == status.heard_commit_index > 50
    assert re.fullmatch(r"the leader's snapshot is being received: \d\d?%", status.not_ready_reason)

    taken = leader.snapshotter.taken
    while leader.snapshotter.taken < taken + 2:
        await leader.propose(b"x" * 40)
    may_go_on.set()
    await eventually(lambda: returned.status().ready and has_all(returned, leader))
    assert 1 == returned.snapshotter.installed


async def test_lag_is_measured_against_the_leaders_commit_index(leader, follower, monkeypatch):
    """Entries that the node has not received yet count as lag."""
    monkeypatch.setattr("mufakat_server.raft.reporting.status.READY_LAG_MAX", 100)
    await leader.propose(b"first")
    await eventually(lambda: follower.status().ready)
    applied = follower.applier.applied_index

    follower.core.heard_commit_index = applied + 101

    assert "101 entries behind" == follower.status().not_ready_reason


def test_chunk_reply_round_trips():
    for reply in (
        SnapshotChunkReply(7),
        SnapshotChunkReply(0, refusal="the follower has no disk space for the snapshot"),
        SnapshotChunkReply(0, AppendEntriesReply("b", "a", 6, 9, success=False)),
    ):
        assert reply == decode_chunk_reply(encode_chunk_reply(reply))


async def test_chunk_with_a_stale_term_is_answered_with_the_current_term(leader, follower):
    term = leader.core.state.term
    meta = SnapshotMeta(10_000, term, 0, Configuration(("a", "b", "c")))
    stale = InstallSnapshot(leader.id, follower.id, term - 1, 1, meta)

    reply = await follower.snapshotter.receive(SnapshotChunk(stale, "1-1-1-00000000", 1, 0, b"", 0))

    assert isinstance(reply.reply, AppendEntriesReply)
    assert term == reply.reply.term


@pytest.mark.parametrize("index", [1, 1_000], ids=["behind the follower", "ahead of it"])
async def test_snapshot_of_another_group_changes_neither_the_term_nor_the_snapshots(group, leader, follower, index):
    """The listener checks the sender before the first chunk, but an empty node can join a group after that."""
    await leader.propose(b"first")
    await eventually(lambda: follower.machine.commands)
    term = follower.core.state.term
    meta = SnapshotMeta(index, term + 9, 0, Configuration(("a", "b", "c"), group_id=restored_group_id(7)))
    data, snapshot_id = snapshot_file(meta)
    message = InstallSnapshot(leader.id, follower.id, meta.term, 1, meta)

    reply = await follower.snapshotter.receive(SnapshotChunk(message, snapshot_id, len(data), 0, data, crc32(data)))

    assert "the follower has joined another group" == reply.refusal
    assert follower.core.state.term < meta.term
    assert not [name for name in group.files[follower.id].contents if name.suffix == ".snapshot"]


@pytest.mark.parametrize("cause", ["the term has ended", "the log has the entry"])
async def test_follower_deletes_a_received_snapshot_that_it_does_not_install(group, leader, follower, cause):
    await leader.propose(b"first")
    await eventually(lambda: follower.machine.commands)
    term, log = follower.core.state.term, follower.core.log
    meta = SnapshotMeta(1_000 if cause == "the term has ended" else log.last_index, term, 0, follower.configuration)
    data, snapshot_id = snapshot_file(meta)
    message = InstallSnapshot(leader.id, follower.id, term - (cause == "the term has ended"), 1, meta)

    # The cause arises while the follower syncs the file, so the check before that passes.
    with patch.object(transfer.snapshotting, "would_install", return_value=True):
        chunk = SnapshotChunk(message, snapshot_id, len(data), 0, data, crc32(data))
        reply = await follower.snapshotter.receive(chunk)

    assert (len(data), 0) == (reply.next_offset, log.snapshot.index)
    await eventually(lambda: not [name for name in group.files[follower.id].contents if name.suffix == ".snapshot"])
    assert not group.fatal
