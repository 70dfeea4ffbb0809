"""Tests the copy of a backlog to a follower while other things go wrong, on simulated nodes."""

import asyncio
import errno
from dataclasses import replace
from unittest.mock import AsyncMock, patch

import aiohttp
import pytest

from mufakat_server.raft.payload_refs import listed_in_all
from mufakat_server.raft.payloads.reading import PayloadReader
from mufakat_server.raft.snapshots import transfer
from mufakat_server.raft.storage.backup import backup_payloads
from mufakat_server.raft.transport import client
from tests.services.queue.backlog import FILE_BYTES, backlog_of, text
from tests.services.queue.lagging import COUNT, Group, delayed, hang, twin_of

pytestmark = pytest.mark.long


@pytest.fixture
def group():
    with backlog_of(0) as backlog:
        yield Group(backlog)


@pytest.fixture
def stall_s(monkeypatch):
    """Divides the timeouts of a fetch and of a transfer by three, and returns the latter. It is less than two of the
    former. Waiting for the real ones would simulate many heartbeats."""
    monkeypatch.setattr(client, "CHUNK_TIMEOUT_S", client.CHUNK_TIMEOUT_S / 3)
    monkeypatch.setattr(transfer, "STALL_MS", transfer.STALL_MS // 3)
    assert client.CHUNK_TIMEOUT_S < transfer.STALL_MS / 1000 < 2 * client.CHUNK_TIMEOUT_S
    return transfer.STALL_MS / 1000


@pytest.mark.parametrize("stays", [0, 1], ids=["all messages leave", "each file keeps a message"])
@pytest.mark.nightly_except("each file keeps a message")
def test_a_follower_that_needs_snapshot_after_snapshot_fills_no_disk(group, stays):
    backlog, leader = group.backlog, group.backlog.replica(group.leader)
    # The leader neither keeps its log for the follower nor throttles the writer.
    object.__setattr__(leader.config, "core", replace(leader.config.core, catch_up_bytes_max=100_000))
    leader.core.config = replace(leader.core.config, catch_up_slowing_ms=0)
    backlog.fill(60, at=group.leader)

    with delayed("obtain", 0.5):
        group.begin_copy()
        for first in range(1, 1800, 60):
            backlog.fill(60, at=group.leader)
            ids = [str(each) for each in range(first, first + 60) if each % 20 >= stays]
            assert backlog.ask("/queue/cancel", {"msg_ids": ids}, at=group.leader)["code"] == 200

            size = max(each.payloads.files.file_bytes for each in (leader, group.follower))
            assert size < 2.5 * (leader.machine.payloads.large_bytes + 60_000) + FILE_BYTES
            assert not group.follower.payloads.files.damaged

    assert group.follower.snapshotter.installed >= 3


def test_a_backup_during_a_transfer_keeps_its_payloads_after_a_drain(group, tmp_path):
    backlog, leader, path = group.backlog, group.backlog.replica(group.leader), tmp_path / "queue.backup"
    read = PayloadReader.read

    async def read_after_drain(reader, listed):
        await cancel_all()
        await leader.pulse.wait_until(lambda: group.follower.snapshotter.installed and not reader.files.used_bytes)
        await asyncio.sleep(5)  # All nodes get the time to free what they should not.
        return await read(reader, listed)

    async def cancel_all():
        url, ids = group.world.url(group.leader) + "/queue/cancel", [str(each + 1) for each in range(COUNT)]
        async with aiohttp.request("POST", url, json={"msg_ids": ids}) as response:
            assert response.status == 200

    with delayed("obtain", 0.3), patch.object(PayloadReader, "read", read_after_drain):
        group.begin_copy()
        path.write_bytes(backlog.ask("/admin/backup?group=queue", at=group.leader))

    assert [each.data for each in backup_payloads(path)] == [f'"{text(each)}"'.encode() for each in range(COUNT)]
    group.world.until(lambda: not any(backlog.files(name)[1] for name in group.world.nodes), 5, "no file is left")


def test_a_copy_continues_at_the_new_leader_when_the_leader_freezes(group):
    assert len({group.backlog.replica(name).core.log.snapshot for name in (group.leader, group.other)}) == 1
    with delayed("obtain", 0.1):
        group.begin_copy()
        group.world.nodes[group.leader].freeze()

        group.wait_installed(seconds=8)

    assert group.accepts_writes(group.other)


def test_a_leader_whose_reads_hang_costs_one_timeout(group, stall_s):
    with patch.object(group.backlog.replica(group.leader).payloads, "serve", hang):
        group.mend_leader_last()

        group.wait_installed(seconds=stall_s)

    assert not group.follower.payloads.files.damaged


def test_a_follower_whose_disk_hangs_during_a_copy_does_not_keep_the_backlog_at_the_leader(group, monkeypatch):
    monkeypatch.setattr(transfer, "STALL_MS", 3_000)
    backlog, disk = group.backlog, group.world.nodes[group.lagging].disk
    with delayed("obtain", 0.3):
        group.begin_copy()
        disk.hang()

    assert backlog.ask("/queue/purge", {"queue": "q"}, at=group.leader)["code"] == 200

    group.world.until(lambda: not backlog.files(group.leader)[1], 10, "the leader has freed the payloads")
    disk.resume()
    group.wait_installed()


def test_a_slow_copy_needs_one_transfer_although_each_file_takes_longer_than_a_stall(group, monkeypatch):
    monkeypatch.setattr(transfer, "STALL_MS", 1_000)
    monkeypatch.setattr("mufakat_server.raft.payloads.reading.FETCH_BYTES_MAX", FILE_BYTES // 4)
    snapshotter = group.backlog.replica(group.leader).snapshotter

    with delayed("serve", 0.6):
        group.begin_copy()
        with patch.object(snapshotter, "send", wraps=snapshotter.send) as send:
            group.wait_installed(seconds=60)

    assert not send.called


def test_a_copy_resumes_after_a_power_loss(group):
    with delayed("obtain", 0.3):
        group.begin_copy()
        before = {*group.backlog.files(group.lagging)[1]}
        group.world.nodes[group.lagging].power_off()
        group.world.heal()
        group.world.until_all_serve()

    files = group.follower.payloads.files
    assert before < {*group.backlog.files(group.lagging)[1]}
    assert len(files.read([*listed_in_all(files.manifest)])) == COUNT


@pytest.mark.parametrize("then", ["follows", "restarts", "leads"])
def test_only_the_message_with_the_damaged_payload_waits_for_the_node_that_has_it(group, then):
    backlog, world = group.backlog, group.world
    backlog.damage(group.leader, COUNT)
    world.nodes[group.other].kill()
    world.mend()
    group.wait_installed()
    assert group.accepts_writes(group.leader)
    if then == "restarts":
        world.nodes[group.lagging].kill()
        world.nodes[group.lagging].start()
        world.until(lambda: world.nodes[group.lagging].is_serving, 10, "the follower runs")

    world.until(lambda: group.follower.payloads.damaged == 1, 10, "the follower reports the damage")
    assert backlog.ask("/queue/pop", {"queue": "q"}, at=group.lagging)["item"] == text(0)
    assert backlog.ask(f"/queue/peek?queue=q&msg_id={COUNT}", at=group.lagging)["reason"] == "storage_failed"
    with pytest.raises(aiohttp.ClientPayloadError):
        backlog.ask("/admin/backup?group=queue", at=group.lagging)

    if then == "leads":
        world.nodes[group.leader].kill()
    world.nodes[group.other].start()
    world.until(lambda: group.follower.payloads.restored and world.leader("queue"), 20, "the payload is restored")
    assert (world.leader("queue").name == group.lagging) == (then == "leads")
    assert backlog.drain(at=group.lagging) == [*map(text, range(1, COUNT))]


def test_a_message_whose_payload_no_node_has_can_be_cancelled_with_a_bare_majority(group):
    group.backlog.damage(group.leader, 100)
    group.world.nodes[group.other].kill()
    group.world.mend()
    group.wait_installed()

    assert group.backlog.ask("/queue/cancel", {"msg_ids": ["100"]}, at=group.leader)["code"] == 200

    group.world.until(lambda: not group.follower.payloads.files.damaged, 10, "the damage is gone")
    assert group.backlog.drain(at=group.lagging) == [text(each) for each in range(COUNT) if each != 99]


def test_a_follower_saves_the_last_copy_of_a_payload_from_the_state_that_it_replaces(group):
    for name in (group.leader, group.other):
        group.backlog.damage(name, 1)

    with patch.object(PayloadReader, "restore", AsyncMock()):
        group.world.mend()
        group.wait_installed()

    assert group.backlog.drain(at=group.lagging) == [*map(text, range(COUNT))]


@pytest.mark.parametrize("takes_snapshot", [False, True])
def test_a_follower_saves_the_last_copy_of_a_payload_from_the_log_that_it_replaces(
    group: Group, takes_snapshot: bool
) -> None:
    group.restart_follower()
    group.follower.snapshotter.is_requested = takes_snapshot
    for name in (group.leader, group.other):
        group.backlog.damage(name, 7)

    group.world.mend()
    group.wait_installed()

    assert group.follower.snapshotter.taken == takes_snapshot
    assert not group.follower.payloads.files.damaged
    leader = group.backlog.replica(group.leader)
    group.world.until(lambda: group.lagging in leader.connected_peers(), 10, "the leader can ask the follower")
    assert group.backlog.drain(at=group.leader) == [*map(text, range(COUNT))]


def check_damaged_until_the_other_node_returns(group: Group, message_id: int) -> None:
    backlog, world = group.backlog, group.world
    backlog.damage(group.leader, message_id)
    world.nodes[group.other].kill()

    world.mend()
    group.wait_installed()

    assert [*group.follower.payloads.files.damaged] == [message_id]
    world.nodes[group.other].start()
    world.until(lambda: group.follower.payloads.restored, 20, "the payload is restored")
    assert backlog.drain(at=group.lagging)[1:] == [*map(text, range(1, COUNT))]


@pytest.mark.catches("payload_is_found_by_its_checksum")
def test_a_follower_takes_no_other_payload_with_the_same_checksum_from_its_log() -> None:
    with backlog_of(0) as backlog:
        group = Group(backlog, first=twin_of(99))
        group.restart_follower()

        check_damaged_until_the_other_node_returns(group, 100)


def test_a_follower_takes_no_payload_from_an_entry_that_a_later_leader_has_replaced() -> None:
    with backlog_of(0) as backlog:
        group = Group(backlog, uncommitted=twin_of(20))

        check_damaged_until_the_other_node_returns(group, 21)


@pytest.mark.parametrize("fault", ["timeout", "wrong bytes", "no descriptors"])
@pytest.mark.catches("missing_reply_counts_as_damage")
def test_a_follower_waits_for_a_payload_that_the_leader_has_not_reported_as_damaged(group, fault, stall_s):
    group.backlog.damage(group.other, 100)
    reader, files = group.backlog.replica(group.leader).payloads, group.backlog.files(group.leader)[0]
    open_readonly = files.open_readonly

    def open_no_payloads(path):
        if path.suffix == ".payloads":
            raise OSError(errno.EMFILE, "Too many open files")
        return open_readonly(path)

    faults = {
        "timeout": (reader, "serve", hang),
        "wrong bytes": (reader, "serve", AsyncMock(side_effect=lambda listed: [b"?"] * len(listed))),
        "no descriptors": (files, "open_readonly", open_no_payloads),
    }
    with patch.object(*faults[fault]):
        group.mend_leader_last()
        group.world.sleep(stall_s)
        assert "1 payloads of the leader's snapshot are missing" in group.follower.status().not_ready_reason

    group.wait_installed(seconds=stall_s)
    assert not group.follower.payloads.files.damaged
