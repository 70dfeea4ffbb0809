"""Tests payloads of different groups or leaders that have the same key, length and checksum."""

import asyncio
from contextlib import ExitStack, closing
from pathlib import Path
from unittest.mock import patch

import pytest

from mufakat_server.raft.errors import Overloaded
from mufakat_server.raft.payload_refs import listed_in_all, ref_of
from mufakat_server.raft.payloads.keeper import PayloadKeeper
from mufakat_server.raft.storage import open_storage
from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.services.tools.offline import recovery
from mufakat_server.services.tools.offline.disks import load_disk
from tests.services.queue.backlog import backlog_of
from tests.services.queue.lagging import COUNT, Group, delayed, twin_of

pytestmark = pytest.mark.long


def keep_only_payload_files(backlog, name):
    """Kills the node. An interrupted copy also leaves a node with payload files but without a log."""
    files, (path, *_) = backlog.files(name)
    for each in files.names(path.parent):
        if each.endswith((".wal", ".snapshot")):
            files.remove(path.with_name(each))
    backlog.world.nodes[name].kill()


def create_new_group(backlog, names):
    """Wipes and restarts these nodes. The other nodes must be stopped or cut off, so the default would wait."""
    for name in names:
        backlog.world.nodes[name].lose_disk()
        backlog.world.nodes[name].variables["MUFAKAT_BOOTSTRAP"] = "majority"
    for name in names:
        backlog.world.nodes[name].start()
    backlog.world.until(lambda: backlog.world.leader("queue"), 60, "a new group has a leader")


def fill_with_twins(backlog, count=COUNT, at="n1"):
    """Sends payloads with the keys, lengths and checksums of the earlier group's payloads."""
    backlog.sent = 0
    backlog.fill(count, at, fields=lambda number: {"payload": twin_of(number)})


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
            added = {"id": empty, "address": world.address(empty)}
            assert backlog.ask("/admin/members", {"add": added}, at=leader)["code"] == 200
            world.sleep(5)
            assert "n5" in backlog.replica(empty).connected_peers()
            assert "payloads of the leader's snapshot are missing" in backlog.replica(empty).status().not_ready_reason
        world.until(lambda: backlog.replica(empty).status().ready, 30, "the node is ready")

        assert backlog.drain(at=empty) == [*map(twin_of, range(COUNT))]


def split_into_two_groups(backlog, *, retained_bytes):
    """Makes n1 the only member of the first group, and stops n5. n2 to n4 create a group with a shorter log."""
    world, second = backlog.world, ("n2", "n3", "n4")
    for name in (*second, "n5"):
        assert backlog.ask("/admin/members", {"remove": {"id": name}})["code"] == 200
        world.until(lambda: world.leader("queue") and world.nodes["n1"].is_serving, 10, "a leader")
        world.sleep(1)
        world.nodes[name].kill()
    push_small(backlog, 60, at="n1")
    backlog.replica("n1").snapshotter.is_requested = True
    for name in second:
        world.nodes[name].variables["MUFAKAT_LOG_RETAINED_BYTES_MAX"] = str(retained_bytes)
        world.cut(name, "n1")
        world.cut(name, "n5")
    create_new_group(backlog, second)
    world.until(lambda: all(world.nodes[name].is_serving for name in second), 30, "the second group serves")
    for name in ("n1", "n5"):
        assert backlog.ask("/admin/members", {"remove": {"id": name}}, at="n2")["code"] == 200
    world.until(lambda: backlog.replica("n2").machine.payloads, 30, "log version 14")


def push_small(backlog, count, *, at):
    for _ in range(count):
        assert backlog.ask("/queue/push", {"queue": "small", "payload": 1}, at=at)["code"] == 200


@pytest.mark.parametrize("retained_bytes", [0, 10_000_000], ids=["by a snapshot", "by the log"])
def test_a_node_that_joins_a_second_group_drops_the_indexes_and_late_payloads_of_the_first(retained_bytes):
    with backlog_of(COUNT, nodes=5) as backlog:
        world, added = backlog.world, {"add": {"id": "n5", "address": backlog.world.address("n5")}}
        split_into_two_groups(backlog, retained_bytes=retained_bytes)
        fill_with_twins(backlog, COUNT // 2, at="n2")
        serve, asked = backlog.replica("n1").payloads.serve, []

        async def serve_slowly(listed):
            asked.extend(key for key, _ in listed)
            await asyncio.sleep(0.1)
            return await serve(listed)

        with patch.object(backlog.replica("n1").payloads, "serve", serve_slowly):
            world.nodes["n5"].lose_disk()
            world.nodes["n5"].start()
            assert backlog.ask("/admin/members", added)["code"] == 200
            world.until(lambda: max(asked, default=0) > COUNT * 0.6, 30, "n5 asks for keys that only n1 has used")
            world.nodes["n1"].freeze()
        world.mend()
        assert backlog.ask("/admin/members", added, at="n2")["code"] == 200
        world.until(lambda: backlog.replica("n5").group_id == backlog.replica("n2").group_id, 20, "n5 has joined")
        world.until(lambda: backlog.on_disk("n5"), 20, "n5 has payloads on disk")
        assert bool(backlog.replica("n5").snapshotter.installed) == (not retained_bytes)

        # The second group's log is shorter than the commit index and the read index of the first.
        world.until(lambda: backlog.ask("/readyz", at="n5")["code"] == 200, 20, "n5 is ready")
        assert backlog.replica("n5").core.heard_commit_index <= backlog.replica("n2").core.log.commit_index

        world.nodes["n1"].thaw()
        world.sleep(2)
        backlog.fill(COUNT // 2, at="n2", fields=lambda number: {"payload": twin_of(number)})

        assert backlog.drain(at="n5") == [*map(twin_of, range(COUNT))]


def test_recover_prefers_an_uncommitted_entry_to_the_files_of_an_interrupted_copy(tmp_path):
    own, directory = f'"{twin_of(120)}"'.encode(), tmp_path / "queue"
    listed = 121, ref_of(own)
    with backlog_of(100) as backlog, delayed("obtain", 0.3):
        group = Group(backlog, uncommitted=twin_of(120))
        backlog.world.mend()
        backlog.world.until(lambda: group.follower.payloads.files.find(*listed), 30, "the payload is copied")
        assert not group.follower.snapshotter.installed
        node = backlog.world.nodes[group.lagging]
        node.kill()
        directory.mkdir()
        for name in node.disk.files.names(source := Path(f"/data/{node.name}/queue")):
            with closing(node.disk.files.open_readonly(source / name)) as file:
                (directory / name).write_bytes(file.read(0, file.size()))

    recovery.carry_out([recovery.plan_recovery(load_disk(read_directory(directory), "queue"), node.name)])

    with closing(open_storage(directory)[0]) as storage:
        assert storage.payloads.read([listed]) == {121: own}
