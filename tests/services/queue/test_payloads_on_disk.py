"""Tests a backlog whose payloads are on disk, through the API of simulated nodes."""

import asyncio
import json
from dataclasses import replace
from unittest.mock import AsyncMock, patch

import aiohttp
import pytest

from mufakat_server.raft.payloads import keeper
from mufakat_server.raft.payloads.reading import PayloadReader
from mufakat_server.raft.storage import DiskFull
from mufakat_server.raft.storage.backup import backup_payloads, verify_backup
from mufakat_server.services.queue.local import loading
from mufakat_server.services.queue.local.consuming import POPS_AHEAD
from mufakat_server.services.queue.local.loading import PayloadLoader
from mufakat_server.services.queue.local.parts import local_queues
from tests.services.queue.backlog import FILE_BYTES, backlog_of, text

pytestmark = pytest.mark.long


@pytest.fixture
def backlog():
    with backlog_of(300) as backlog:
        yield backlog


def test_a_backlog_leaves_memory_survives_a_power_loss_and_frees_its_files(backlog):
    world = backlog.world
    assert all(len(backlog.on_disk(name)) >= 240 for name in world.nodes)
    for node in world.nodes.values():
        node.power_off()
    world.heal()
    world.until_all_serve()

    assert backlog.drain() == [*map(text, range(300))]

    world.sleep(2)
    assert [backlog.files(name)[1] for name in world.nodes] == [[], [], []]


def test_the_hash_does_not_depend_on_where_a_node_keeps_the_payloads(backlog):
    with patch.object(backlog.replica("n2").snapshotter, "taking", True):
        backlog.fill(100)
        assert backlog.ask("/queue/pop", {"queue": "q"}, key="k")["item"] == text(0)

        assert len(backlog.on_disk("n1")) > len(backlog.on_disk("n2"))
        assert len(backlog.hashes()) == 1


def test_space_returns_although_some_delayed_messages_remain():
    with backlog_of(0) as backlog:
        backlog.fill(1000, fields=lambda number: {} if number % 19 else {"delay": 60})
        backlog.drain()
        backlog.world.sleep(2)

        remaining = range(0, 1000, 19)
        assert backlog.replica("n1").payloads.files.file_bytes < 2 * 1000 * len(remaining) + FILE_BYTES
        backlog.world.sleep(60)
        assert backlog.drain() == [*map(text, remaining)]


def test_peek_search_and_dead_letters_show_payloads_from_disk(backlog):
    assert backlog.ask("/queue/peek?queue=q&msg_id=7")["messages"][0]["payload"] == text(6)
    found, after = [], ""
    while after is not None:
        page = backlog.ask(f"/queue/peek?queue=q&contains=7%3E&limit=4{after and '&after='}{after}")
        assert len(page["messages"]) <= 4
        found, after = found + [each["payload"] for each in page["messages"]], page["next"]
    assert found == [*map(text, range(7, 300, 10))]

    first = backlog.ask("/queue/deq", {"queue": "q"})
    backlog.ask("/queue/reject", {"msg_id": first["msg_id"], "receipt": first["receipt"]})

    assert [each["payload"] for each in backlog.ask("/queue/peek?queue=q&state=dead")["messages"]] == [text(0)]


def test_a_search_finds_the_reasons_and_ids_of_messages_whose_payloads_are_on_disk(backlog):
    reasons = ["status 12", None, "other"] * 4
    for each, reason in zip(backlog.ask("/queue/deq", {"queue": "q", "max": 12})["messages"], reasons, strict=True):
        backlog.ask("/queue/reject", {"msg_id": each["msg_id"], "receipt": each["receipt"], "reason": reason})
    assert set(range(1, 13)) <= set(backlog.on_disk("n1"))

    found, after = [], ""
    while after is not None:
        page = backlog.ask(f"/queue/peek?queue=q&state=dead&search=12&limit=2&after={after}")
        found, after = found + [each["payload"] for each in page["messages"]], page["next"]

    assert found == [*map(text, (11, 0, 3, 6, 9))]


def test_subscriptions_and_sqs_deliver_payloads_from_disk(backlog):
    async def subscribe():
        url = backlog.world.url("n2") + "/stream"
        async with aiohttp.ClientSession() as session, session.ws_connect(url) as stream:
            await stream.send_json([[1, "queue.consume", {"queue": "q"}, {"credit": 1}]])
            while "payload" not in (frame := await stream.receive_str()):
                assert '"ok":false' not in frame
            return frame

    headers = {"X-Amz-Target": "AmazonSQS.ReceiveMessage", "Content-Type": "application/x-amz-json-1.0"}
    received = backlog.ask("/", {"QueueUrl": "http://n1/000000000000/q"}, headers=headers)

    assert json.loads(received)["Messages"][0]["Body"] == text(0)
    assert text(1) in backlog.world.run(subscribe())


@pytest.mark.parametrize("queues_max", [0, 8])
def test_a_set_delivers_payloads_from_disk_with_and_without_reading_ahead(backlog, monkeypatch, queues_max):
    monkeypatch.setattr(loading, "AHEAD_QUEUES_MAX", queues_max)

    answers = [backlog.ask("/queue/deq", {**each, "max": 5}) for each in ({"prefix": "q"}, {"queues": ["p", "q"]})]

    assert [each["payload"] for answer in answers for each in answer["messages"]] == [*map(text, range(10))]


def test_a_consumer_that_disconnects_during_the_read_uses_up_no_attempt(backlog):
    async def give_up():
        async with aiohttp.ClientSession() as session, asyncio.timeout(0.5):
            await session.post(backlog.world.url("n1") + "/queue/deq", json={"queue": "q"})

    with (
        patch.object(PayloadLoader, "read_ahead", AsyncMock()),
        patch.object(PayloadLoader, "load", lambda *_: asyncio.Event().wait()),
        pytest.raises(TimeoutError),
    ):
        backlog.world.run(give_up())
    backlog.world.sleep(1)

    delivered = backlog.ask("/queue/deq", {"queue": "q"})
    assert (delivered["payload"], delivered["delivery"], delivered["receipt"]) == (text(0), 1, "2")


@pytest.mark.parametrize(("seconds", "is_kept"), [(5, True), pytest.param(605, False, marks=pytest.mark.nightly)])
def test_retries_get_their_payloads_after_later_snapshots_until_the_key_expires(backlog, seconds, is_kept):
    popped = backlog.ask("/queue/pop", {"queue": "q"}, key="pop")
    delivered = backlog.ask("/queue/deq", {"queue": "q", "visibility": 1000}, key="deq")
    backlog.drain()
    backlog.world.nodes["n2"].kill()
    backlog.world.heal()
    backlog.world.until_all_serve()

    again = backlog.ask("/queue/pop", {"queue": "q"}, key="pop", at="n2")
    assert (popped["item"], again["item"], again["replayed"]) == (text(0), text(0), True)
    again = backlog.ask("/queue/deq", {"queue": "q", "visibility": 1000}, key="deq", at="n2")
    assert (delivered["payload"], again["payload"], again["replayed"]) == (text(1), text(1), True)

    backlog.world.sleep(seconds)
    assert (backlog.replica("n2").machine.payloads.get(1) is not None) == is_kept


def test_writers_slow_down_only_while_a_snapshot_cannot_keep_up():
    with backlog_of(0, nodes=1) as backlog:
        world, may_write, write = backlog.world, asyncio.Event(), keeper.PayloadKeeper.write

        async def write_later(*arguments):
            await may_write.wait()
            await write(*arguments)

        def seconds_of_sends():
            began_us = world.loop.now_us
            for _ in range(5):
                assert backlog.ask("/queue/push", {"queue": "other", "payload": 1})["code"] == 200
            return (world.loop.now_us - began_us) / 1e6

        with patch.object(keeper.PayloadKeeper, "write", write_later):
            backlog.fill(60)
            assert backlog.replica("n1").snapshotter.taking
            assert seconds_of_sends() < 0.5
            backlog.fill(40)
            assert 1 <= seconds_of_sends() < 2
            world.nodes["n1"].process.call_soon(may_write.set)
            world.sleep(1)

        assert seconds_of_sends() < 0.5
        assert backlog.drain() == [*map(text, range(100))]


def test_a_lagging_follower_fetches_only_the_payloads_that_it_lacks(backlog):
    name = backlog.follower()
    before = set(backlog.files(name)[1])
    backlog.world.nodes[name].kill()
    backlog.fill(200)
    backlog.world.heal()
    backlog.world.until_all_serve()

    replica = backlog.replica(name)
    assert replica.snapshotter.installed == 1
    assert before < set(backlog.files(name)[1])
    assert replica.payloads.files.file_bytes < 1.05 * replica.payloads.files.used_bytes
    assert len(backlog.hashes()) == 1
    assert backlog.drain(at=name) == [*map(text, range(500))]


def test_writers_continue_while_a_follower_copies_more_than_the_leader_would_wait_for(backlog):
    world, name = backlog.world, backlog.follower()
    leader = world.leader("queue").name
    node = backlog.replica(leader)
    object.__setattr__(node.config, "core", replace(node.config.core, catch_up_bytes_max=200_000))
    world.nodes[name].kill()
    world.sleep(3)
    backlog.fill(1000, at=leader)
    obtain = PayloadReader.obtain

    async def obtain_slowly(*arguments):
        await asyncio.sleep(0.2)
        return await obtain(*arguments)

    with patch.object(PayloadReader, "obtain", obtain_slowly):
        world.heal()
        world.sleep(7)
        assert "are being copied" in backlog.replica(name).status().not_ready_reason
        backlog.fill(400, at=leader)
        assert backlog.replica(name).snapshotter.installed == 0
        world.until_all_serve()

    assert backlog.replica(name).snapshotter.installed == 2
    assert backlog.drain(at=name) == [*map(text, range(1700))]


def test_a_follower_frees_no_payload_that_it_has_fetched_for_a_snapshot(backlog):
    world, name = backlog.world, backlog.follower()
    world.isolate(name)
    backlog.fill(400, at=world.leader("queue").name)
    obtain, replica = PayloadReader.obtain, backlog.replica(name)

    async def obtain_and_free(*arguments):
        fetched = await obtain(*arguments)
        with replica.snapshotter.keeper.hold():
            pass  # The end of a hold makes the node look for unused files.
        await asyncio.sleep(0.3)
        return fetched

    with patch.object(PayloadReader, "obtain", obtain_and_free):
        world.mend()
        world.until(lambda: replica.snapshotter.installed, 60, "the snapshot is installed")

    assert (replica.payloads.files.damaged, replica.payloads.restored) == ({}, 0)
    assert replica.payloads.files.used_bytes > 600_000


def test_a_damaged_payload_is_delivered_from_a_peer_and_restored(backlog):
    backlog.damage("n1", 1)
    backlog.damage("n1", 200)

    assert backlog.ask("/queue/pop", {"queue": "q"})["item"] == text(0)
    assert backlog.ask("/queue/peek?queue=q&msg_id=200")["messages"][0]["payload"] == text(199)

    reader = backlog.replica("n1").payloads
    backlog.world.until(lambda: reader.restored, 10, "the payload is restored")
    ref = backlog.replica("n1").machine.payloads.get(200)
    assert reader.files.read([(200, ref)]) == {200: f'"{text(199)}"'.encode()}


@pytest.mark.parametrize("has_peers", [True, False])
def test_a_read_from_a_hanging_disk_waits_only_if_no_peer_has_the_payload(has_peers):
    with backlog_of(100, nodes=3 if has_peers else 1) as backlog:
        name = backlog.follower() if has_peers else "n1"
        loop, disk = backlog.world.loop, backlog.world.nodes[name].disk
        began_us = loop.now_us
        disk.hang()
        loop.after(5_000_000, disk.resume)

        assert backlog.ask("/queue/deq", {"queue": "q"}, at=name)["payload"] == text(0)
        assert (loop.now_us - began_us < 2_000_000) == has_peers


def test_a_node_that_starts_without_its_payload_files_restores_them(backlog):
    files, paths = backlog.files("n2")
    count = len(backlog.on_disk("n2"))
    for path in paths:
        files.remove(path)
    backlog.world.nodes["n2"].kill()
    backlog.world.heal()
    backlog.world.until_all_serve()

    reader = backlog.replica("n2").payloads
    backlog.world.until(lambda: reader.restored == count, 20, "the payloads are restored")
    assert (reader.damaged, reader.files.damaged) == (0, {})


def test_a_payload_that_no_node_has_is_neither_delivered_nor_dropped_and_blocks_no_consumer():
    with backlog_of(100, nodes=1) as backlog:
        backlog.ask("/queue/config", {"queue": "q", "max_deliveries": 1})
        backlog.damage("n1", 3)

        for path, body in (("/queue/pop", {}), ("/queue/deq", {"max": 5})):
            refused = backlog.ask(path, {"queue": "q", **body})
            assert (refused["code"], refused["reason"], refused["damaged_payload"]) == (503, "storage_failed", True)
            assert "message 3 " in refused["detail"]
        backlog.world.sleep(1)

        assert backlog.drain() == [text(each) for each in range(100) if each != 2]
        backlog.world.sleep(40)
        stats = backlog.ask("/queue/stats?queue=q")
        assert (stats["ready"], stats["dead"], backlog.replica("n1").payloads.damaged) == (1, 0, 1)


def test_a_pop_checks_the_messages_behind_the_active_one_of_a_group():
    with backlog_of(0, nodes=1) as backlog:
        backlog.fill(100, fields=lambda number: {"group": "g"})
        backlog.damage("n1", 2)

        assert backlog.ask("/queue/pop", {"queue": "q"})["code"] == 503


def test_a_pop_checks_the_messages_behind_cancelled_ones():
    with backlog_of(300, nodes=1) as backlog:
        backlog.damage("n1", POPS_AHEAD + 1)
        backlog.ask("/queue/cancel", {"msg_ids": [str(each + 1) for each in range(POPS_AHEAD)]})

        assert backlog.ask("/queue/pop", {"queue": "q"})["code"] == 503
        assert backlog.ask("/queue/stats?queue=q")["ready"] == 300 - POPS_AHEAD


def test_the_checks_of_pops_from_many_queues_do_not_evict_each_other():
    queues, rounds = [f"q{each}" for each in range(6)], 10
    with backlog_of(0, nodes=1) as backlog:
        for queue in queues * 2:
            backlog.ask("/queue/enq_batch", {"queue": queue, "messages": [{"payload": text(0)}] * 50})
            backlog.world.sleep(1)

        def pop_from_all():
            assert all(backlog.ask("/queue/pop", {"queue": queue})["item"] == text(0) for queue in queues)

        with (
            patch.multiple(loading, CACHE_BYTES_MAX=160_000, DELIVERY_BYTES_MAX=40_000, AHEAD_BYTES_MAX=10_000),
            patch.object(PayloadReader, "read", autospec=True, side_effect=PayloadReader.read) as read,
        ):
            pop_from_all()
            read.reset_mock()
            for _ in range(rounds):
                pop_from_all()

        assert sum(len(each.args[1]) for each in read.call_args_list) < 4 * rounds * len(queues)


def test_payloads_that_were_read_ahead_stay_only_while_their_messages_exist():
    with backlog_of(200, nodes=1) as backlog:
        loader = local_queues(backlog.world.nodes["n1"].context).loader
        backlog.ask("/queue/deq", {"queue": "q", "visibility": 600})
        backlog.world.sleep(loading.FORGET_MS / 1000 + 1)
        assert loader._cache

        backlog.ask("/queue/purge", {"queue": "q"})
        backlog.world.sleep(loading.FORGET_MS / 1000 + 1)

        assert (loader._cache, loader._cache_bytes) == ({}, 0)


def test_the_retry_of_a_pop_succeeds_although_a_later_payload_is_lost():
    with backlog_of(200, nodes=1) as backlog:
        backlog.damage("n1", POPS_AHEAD + 1)

        results = [backlog.ask("/queue/pop", {"queue": "q"}, key=key) for key in ("first", "first", "second")]

        assert [each.get("item") for each in results] == [text(0), text(0), None]


def test_a_snapshot_that_runs_out_of_space_leaves_no_payload_file():
    with backlog_of(0, nodes=1) as backlog:
        backlog.replica("n1").snapshotter.is_requested = True
        backlog.world.until(lambda: backlog.replica("n1").snapshotter.taken, 5, "a snapshot without payloads")
        with patch.object(backlog.replica("n1").disk, "save_snapshot", AsyncMock(side_effect=DiskFull("full"))):
            backlog.fill(60)

        assert backlog.replica("n1").payloads.files.last_number > 0
        assert backlog.files("n1")[1] == []
        assert backlog.drain() == [*map(text, range(60))]


def test_a_backup_contains_the_payloads_from_disk_and_from_memory(backlog, tmp_path):
    backlog.fill(20)
    assert 0 < len(backlog.on_disk("n1")) < 320
    path = tmp_path / "queue.backup"

    path.write_bytes(backlog.ask("/admin/backup?group=queue"))

    verify_backup(path)
    assert [each.data for each in backup_payloads(path)] == [f'"{text(each)}"'.encode() for each in range(320)]


@pytest.mark.parametrize(("seconds", "expected"), [(0.1, text(0)), (2, "outcome_unknown")], ids=["slow", "too slow"])
def test_a_stopping_node_completes_a_pop_or_admits_that_it_ran(backlog, seconds, expected):
    async def load_while_stopping(loader, listed):
        backlog.world.nodes["n1"].stop()
        await asyncio.sleep(seconds)
        return await replica.read_payloads(listed)

    replica = backlog.replica("n1")
    with patch.object(PayloadLoader, "load", load_while_stopping):
        response = backlog.ask("/queue/pop", {"queue": "q"}, at="n1")

    assert response.get("item", response.get("reason")) == expected
