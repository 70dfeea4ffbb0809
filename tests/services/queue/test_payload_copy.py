"""Tests the copy of a backlog to a follower while other things go wrong, on simulated nodes."""

import asyncio
import errno
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from unittest.mock import AsyncMock, patch
from zlib import crc32

import aiohttp
import pytest

from mufakat_server.raft.errors import Overloaded
from mufakat_server.raft.payload_refs import listed_in_all
from mufakat_server.raft.payloads.keeper import PayloadKeeper
from mufakat_server.raft.payloads.reading import PayloadReader
from mufakat_server.raft.storage.backup import backup_payloads
from mufakat_server.raft.transport.client import CHUNK_TIMEOUT_S
from tests.collisions import FREE_LETTERS, with_checksum
from tests.services.queue.backlog import FILE_BYTES, backlog_of, text

pytestmark = pytest.mark.long

COUNT = 200


class Group:
    """Three nodes, of which `lagging` is cut off and needs a snapshot.

    Args:
        first: the payload of the first message.
        uncommitted: a payload that `lagging` appends as the leader, after it is cut off.
    """

    def __init__(self, backlog, *, first=None, uncommitted=None):
        self.backlog, self.world = backlog, backlog.world
        self.leader = self.world.leader("queue").name
        self.lagging, self.other = (name for name in self.world.nodes if name != self.leader)
        # The lagging node has these payloads in memory.
        backlog.fill(20, fields=lambda number: {"payload": first} if first and not number else {})
        if uncommitted:
            self._lose_leader(uncommitted)
        else:
            self.world.isolate(self.lagging)
        self.world.sleep(3)
        backlog.fill(COUNT - 20, at=self.leader)
        for name in (self.leader, self.other):
            backlog.replica(name).snapshotter.is_requested = True
        self.world.sleep(1)

    def _lose_leader(self, payload):
        others = (self.lagging, self.other)
        self.lagging = self.leader
        self.world.isolate(self.lagging)
        self.backlog.ask("/queue/push", {"queue": "q", "payload": payload}, at=self.lagging)
        log = self.follower.core.log
        assert payload.encode() in log.entry(log.commit_index + 1).data
        self.world.until(lambda: any(self.backlog.replica(name).leads for name in others), 10, "a new leader")
        self.leader, self.other = others if self.backlog.replica(others[0]).leads else others[::-1]

    @property
    def follower(self):
        return self.backlog.replica(self.lagging)

    def restart_follower(self):
        """The follower then has its payloads only in its log, and does not know which entries are committed."""
        node = self.world.nodes[self.lagging]
        node.kill()
        node.start()
        self.world.until(lambda: node.is_serving, 10, "the follower runs")
        assert not self.follower.applier.applied_index

    def mend_leader_last(self):
        """An attempt to copy uses only the peers that are connected when it begins."""
        hosts = [self.world.nodes[name].host for name in (self.lagging, self.other)]
        for pair in (hosts, hosts[::-1]):
            self.world.network.mend(*pair)
        self.world.until(self.follower.connected_peers, 5, "the followers are connected")
        self.world.mend()

    def begin_copy(self):
        self.world.mend()
        self.world.until(lambda: self.follower.payloads.files.file_bytes, 30, "the copy has begun")
        assert not self.follower.snapshotter.installed

    def wait_installed(self, seconds=20):
        self.world.until(lambda: self.follower.snapshotter.installed, seconds, "the snapshot is installed")

    def accepts_writes(self, at):
        return self.backlog.ask("/queue/push", {"queue": "other", "payload": 1}, at=at)["code"] == 200


@pytest.fixture
def group():
    with backlog_of(0) as backlog:
        yield Group(backlog)


@contextmanager
def delayed(method, seconds):
    original = getattr(PayloadReader, method)

    async def later(*arguments):
        await asyncio.sleep(seconds)
        return await original(*arguments)

    with patch.object(PayloadReader, method, later):
        yield


async def hang(_):
    await asyncio.Event().wait()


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


def test_a_leader_whose_reads_hang_costs_one_timeout(group):
    with patch.object(group.backlog.replica(group.leader).payloads, "serve", hang):
        group.mend_leader_last()

        group.wait_installed(seconds=CHUNK_TIMEOUT_S + 15)

    assert not group.follower.payloads.files.damaged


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


def twin_of(number: int) -> str:
    """Returns another payload with the length and the checksum of `text(number)`."""
    checksum = crc32(f'"{text(number)}"'.encode())
    return with_checksum("x" * (len(text(number)) - FREE_LETTERS), checksum, before=b'"', after=b'"')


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
def test_a_follower_waits_for_a_payload_that_the_leader_has_not_reported_as_damaged(group, fault):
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
        group.world.sleep(CHUNK_TIMEOUT_S + 15)
        assert "1 payloads of the leader's snapshot are missing" in group.follower.status().not_ready_reason

    group.wait_installed(seconds=CHUNK_TIMEOUT_S + 15)
    assert not group.follower.payloads.files.damaged


def keep_only_payload_files(backlog, name):
    """Kills the node. An interrupted copy also leaves a node with payload files but without a log."""
    files, (path, *_) = backlog.files(name)
    for each in files.names(path.parent):
        if each.endswith((".wal", ".snapshot")):
            files.remove(path.with_name(each))
    backlog.world.nodes[name].kill()


def create_new_group(backlog, names):
    """Wipes these nodes. The others must be stopped."""
    for name in names:
        backlog.world.nodes[name].lose_disk()
    for name in names:
        backlog.world.nodes[name].start()
    backlog.world.until(lambda: backlog.world.leader("queue"), 60, "a new group has a leader")


def fill_with_twins(backlog):
    """Sends payloads with the keys, lengths and checksums of the earlier group's payloads."""
    backlog.sent = 0
    backlog.fill(COUNT, fields=lambda number: {"payload": twin_of(number)})


@pytest.mark.parametrize("retained_bytes", [0, 10_000_000], ids=["by a snapshot", "by the log"])
def test_a_node_that_catches_up_takes_no_payload_from_the_files_of_an_earlier_group(retained_bytes):
    with backlog_of(COUNT, MUFAKAT_LOG_RETAINED_BYTES_MAX=str(retained_bytes)) as backlog:
        world = backlog.world
        keep_only_payload_files(backlog, "n3")
        create_new_group(backlog, ("n1", "n2"))
        fill_with_twins(backlog)

        world.nodes["n3"].start()
        world.until_all_serve()
        world.until(lambda: backlog.on_disk("n3"), 30, "n3 has payloads on disk")

        replica = backlog.replica("n3")
        stored = replica.payloads.files.read([*listed_in_all(replica.payloads.files.manifest)])
        assert bool(replica.snapshotter.installed) == (not retained_bytes)
        assert {data[1:2] for data in stored.values()} == {b"x"}
        assert backlog.drain(at="n3") == [*map(twin_of, range(COUNT))]


def test_a_node_supplies_no_payload_from_the_files_of_an_earlier_group():
    with backlog_of(COUNT) as backlog:
        world, listed = backlog.world, [*listed_in_all(backlog.replica("n3").payloads.files.manifest)]
        keep_only_payload_files(backlog, "n3")
        create_new_group(backlog, ("n1", "n2"))

        # A node that is behind its leader does not free these files yet.
        with patch.object(PayloadKeeper, "maybe_free"):
            world.nodes["n3"].start()
            world.until_all_serve()
            fetched = world.run(backlog.replica("n3").payloads.serve(listed))

        assert len(backlog.replica("n3").payloads.files.read(listed)) == len(listed) > 0
        assert fetched == [None] * len(listed)


def test_an_empty_node_fetches_no_payload_from_a_node_of_an_earlier_group():
    with backlog_of(COUNT, nodes=5) as backlog:
        world, members = backlog.world, ["n1", "n2", "n3", "n4"]
        world.nodes["n5"].kill()
        create_new_group(backlog, members)
        assert backlog.ask("/admin/members", {"remove": {"id": "n5"}})["code"] == 200
        world.until(lambda: backlog.replica("n1").machine.payloads, 30, "log version 14")
        fill_with_twins(backlog)
        leader = world.leader("queue").name
        members.remove(empty := next(name for name in members if name != leader))
        world.nodes[empty].lose_disk()
        assert backlog.ask("/admin/members", {"remove": {"id": empty}}, at=leader)["code"] == 200
        # The settings of the empty node still name n5.
        for name in ("n5", empty):
            world.nodes[name].start()

        with ExitStack() as stack:
            for name in members:
                stack.enter_context(patch.object(backlog.replica(name).payloads, "serve", side_effect=Overloaded("")))
            added = {"id": empty, "address": world.url(empty).removeprefix("http://")}
            assert backlog.ask("/admin/members", {"add": added}, at=leader)["code"] == 200
            world.sleep(5)
            assert "n5" in backlog.replica(empty).connected_peers()
            assert "payloads of the leader's snapshot are missing" in backlog.replica(empty).status().not_ready_reason
        world.until(lambda: backlog.replica(empty).status().ready, 30, "the node is ready")

        assert backlog.drain(at=empty) == [*map(twin_of, range(COUNT))]
