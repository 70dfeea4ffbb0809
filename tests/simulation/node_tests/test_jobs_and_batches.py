"""Job status and batches on simulated nodes: waits, shortages, damaged results, an upgrade, and timers."""

from contextlib import contextmanager
from unittest.mock import patch

import pytest

from mufakat_server.raft.core.types import EntryKind
from mufakat_server.raft.group.versions import Versions
from mufakat_server.raft.payload_refs import PayloadRef
from mufakat_server.services.base.node.space import guard
from mufakat_server.services.base.replicated.versions import JOBS_SINCE, KNOWN
from mufakat_server.services.queue.local.parts import local_queues
from mufakat_server.services.queue.replica import store_of
from mufakat_server.services.queue.replicated.model.limits import BATCH_IDLE_MS
from mufakat_server.services.queue.replicated.storage.records import RESULT_KEY
from mufakat_server.services.simulation.skipping import Skipping
from mufakat_server.services.simulation.world import mufakat_world
from tests.monitoring.actions import leader_first, stop
from tests.simulation.batches.checks import FAILS_WITHIN_S, PROMPT_S
from tests.simulation.batches.requests import attempt
from tests.simulation.batches.run import INSTALLED, SETTINGS, replica_of, state_hashes, until_caught_up, until_raised

pytestmark = pytest.mark.long

MIB, DAY_S = 1 << 20, BATCH_IDLE_MS / 1000
LARGE = "r" * 2_000
FINALS = [{"queue": when, "payload": when, "when": when} for when in ("succeeded", "failed")]


@contextmanager
def cluster():
    with mufakat_world(seed=5, groups=("queue",), settings=SETTINGS) as world:
        yield world
        assert world.failures == []


@pytest.fixture
def world():
    with cluster() as world:
        until_raised(world)
        yield world


def ask(world, path, node="n1", key="", /, **fields):
    return world.run(attempt(world, node, path, key, **fields)).json()


def ok(world, path, node="n1", /, **fields):
    told = ask(world, path, node, **fields)
    assert told["ok"], told
    return told


def receive(world, queue="q", node="n1"):
    told = ok(world, "deq", node, queue=queue, visibility=600)
    return {"msg_id": told["msg_id"], "receipt": told["receipt"]}


def running_member(world):
    """Returns the delivery of the only member of the closed batch "b"."""
    ok(world, "batch/open", name="b", final=FINALS)
    ok(world, "push", queue="q", payload=1, keep=600, batch="b", member="1")
    ok(world, "batch/close", name="b")
    return receive(world)


def states(world, name="b"):
    batch = ok(world, "batch", name=name)
    return [batch["state"], *(each["state"] for each in batch["final"])]


# Waiting


def start_waits(world, node, delivery):
    """Returns the tasks of two requests at the node, which wait for the job and for the batch "b"."""
    client, ends = world.new_client(), local_queues(node.context).ends
    before = ends.count
    tasks = [
        client.start(attempt(world, node.name, path, wait=600, **query), "wait")
        for path, query in (("job", {"msg_id": delivery["msg_id"]}), ("batch", {"name": "b"}))
    ]
    world.until(lambda: ends.count == before + 2, 1, "the requests wait")
    return tasks


def answers(world, tasks, within_s):
    world.until(lambda: all(each.done() for each in tasks), within_s, "the waits have ended")
    return [each.result().json().get("state", each.result().status) for each in tasks]


def miss_entries(world, follower, then=lambda: None):
    """Cuts the follower off, until it needs a snapshot. Returns when it has installed one."""
    leader, installed = world.leader("queue"), world.cover[INSTALLED]
    world.isolate(follower.name)
    then()
    world.sleep(1.5)
    for _ in range(2 * int(SETTINGS["MUFAKAT_SNAPSHOT_ENTRIES"])):
        ok(world, "push", leader.name, queue="other", payload=1)
    world.mend()
    world.until(lambda: world.cover[INSTALLED] > installed, 10, "the follower has installed a snapshot")


def test_waits_write_no_entry_and_return_at_each_node(world):
    delivery = running_member(world)
    log = replica_of(world.leader("queue")).core.log
    last_index = log.last_index

    tasks = [task for node in world.nodes.values() for task in start_waits(world, node, delivery)]
    assert [ok(world, "batch", name, name="b", wait=2)["state"] for name in world.nodes] == ["running"] * 3
    ok(world, "ack", **delivery)

    assert answers(world, tasks, PROMPT_S) == ["done", "succeeded"] * 3
    # While any timer is set, such as a visibility timeout, the leader records the time once per second.
    kinds = [log.entry(index).kind for index in range(last_index + 1, log.last_index + 1)]
    assert kinds == [EntryKind.ADVANCE] * (len(kinds) - 1) + [EntryKind.COMMAND] and len(kinds) <= 3 * 2 + 1


@pytest.mark.catches("snapshot_wakes_no_wait_for_a_job")
def test_waits_return_if_their_end_is_in_a_snapshot(world):
    delivery, (leader, follower, _) = running_member(world), leader_first(world, "queue")
    tasks = start_waits(world, follower, delivery)

    miss_entries(world, follower, lambda: ok(world, "ack", leader.name, **delivery, result=LARGE))

    assert answers(world, tasks, PROMPT_S) == ["done", "succeeded"]
    assert tasks[0].result().json()["result"] == tasks[1].result().json()["members"][0]["result"] == LARGE


def test_waits_continue_after_a_snapshot(world):
    delivery, follower = running_member(world), leader_first(world, "queue")[1]
    tasks = start_waits(world, follower, delivery)
    miss_entries(world, follower)
    until_caught_up(world)
    world.sleep(1)

    ok(world, "ack", **delivery)

    assert answers(world, tasks, PROMPT_S) == ["done", "succeeded"]


def test_waits_do_not_keep_the_old_state_during_the_install_of_a_snapshot(world):
    delivery, follower = running_member(world), leader_first(world, "queue")[1]
    tasks = start_waits(world, follower, delivery)

    miss_entries(world, follower)

    assert not any(each.done() for each in tasks)
    assert not world.cover["log: the old state is still in use and will be freed later"]


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize("fault", FAILS_WITHIN_S)
def test_waits_fail_at_a_node_that_stops_or_is_cut_off(world, fault, role):
    delivery, node = running_member(world), leader_first(world, "queue")[role]
    tasks = start_waits(world, node, delivery)

    node.stop() if fault == "stop" else world.isolate(node.name)

    assert answers(world, tasks, FAILS_WITHIN_S[fault]) == [503, 503]


# Shortages


def fill_disk(node):
    node.disk.free_bytes = 12 * MIB


def fill_memory(node):
    node.memory_limit_bytes, node.resident_bytes = 100 * MIB, 70 * MIB


@pytest.mark.parametrize("fill", [fill_disk, fill_memory])
def test_shortage_refuses_new_batches_but_existing_ones_end(world, fill, monkeypatch):
    monkeypatch.setattr(guard, "ROOM_BYTES_MIN", 20_000)
    delivery = running_member(world)
    ok(world, "extend", **delivery, progress="before")
    ok(world, "enq_batch", queue="q", messages=[{"payload": 1}] * 1_000)
    fill(world.nodes["n3"])
    world.sleep(6)
    member, final = {"queue": "q", "payload": 1, "batch": "b", "added_by": delivery}, {"queue": "q", "payload": 1}

    assert ask(world, "batch/open", name="new", final=[final])["reason"] == "quota"
    assert ask(world, "push", **member, member="2")["reason"] == "quota"
    assert ok(world, "batch/open", name="b", final=[final])["duplicate"]
    assert ok(world, "push", **member, member="1")["duplicate"]
    ok(world, "extend", **delivery, progress="during")
    acked = ask(world, "ack", "n1", "key", **delivery, result=LARGE)

    status = ok(world, "job", msg_id=delivery["msg_id"])
    assert (status["state"], status["progress"], status.get("result")) == ("done", "before", None)
    assert status["result_missing"] == "a node had no space for the result"
    assert states(world) == ["succeeded", "ready", "skipped"]
    world.heal()
    world.nodes["n3"].memory_limit_bytes = 0
    world.sleep(6)
    assert ask(world, "ack", "n2", "key", **delivery, result=LARGE) == {**acked, "replayed": True}
    ok(world, "batch/open", name="new", final=[final])


@pytest.mark.parametrize("fill", [fill_disk, fill_memory])
def test_shortage_stops_batches_without_messages(world, fill, monkeypatch):
    monkeypatch.setattr(guard, "ROOM_BYTES_MIN", 20_000)
    for number in range(40):
        ok(world, "batch/open", name=f"before{number}")
    fill(world.nodes["n3"])
    world.sleep(6)

    reasons = [ask(world, "batch/open", name=f"during{number}").get("reason") for number in range(40)]

    assert reasons[-1] == "quota"


# Damage


def result_on_disk(world):
    """Returns the id of a member whose result is only in the payload files."""
    delivery = running_member(world)
    ok(world, "ack", **delivery, result=LARGE)

    def is_on_disk(node):
        replica_of(node).request_snapshot(drop_log=True)
        result = store_of(replica_of(node)).results.get(RESULT_KEY + int(delivery["msg_id"]))
        return result is not None and type(result.payload) is PayloadRef

    world.until(lambda: all([*map(is_on_disk, world.nodes.values())]), 30, "the result is on disk")
    return delivery["msg_id"]


def damage_result(node):
    (file,) = replica_of(node).payloads.files._by_number.values()
    inode = node.disk.lookup(file.path)
    offset = inode.cached.read(0, inode.cached.size).index(LARGE.encode())
    for content in (inode.cached, inode.durable):
        content.apply(offset, b"s")


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_damaged_result_is_repaired_from_a_peer(world, role):
    message_id, nodes = result_on_disk(world), leader_first(world, "queue")
    damage_result(node := nodes.pop(role))

    assert ok(world, "job", node.name, msg_id=message_id)["result"] == LARGE

    world.until(lambda: world.cover["log: payloads were restored from peers"], 30, "the node has repaired its file")
    for each in nodes:
        damage_result(each)
    assert [ok(world, "batch", each, name="b")["members"][0]["result"] for each in world.nodes] == [LARGE] * 3


def test_result_that_is_damaged_on_all_nodes_gives_an_error(world):
    message_id = result_on_disk(world)
    for node in world.nodes.values():
        damage_result(node)

    told = [ask(world, "job", msg_id=message_id), ask(world, "batch", name="b")]

    assert [(each["reason"], each["damaged_payload"]) for each in told] == [("storage_failed", True)] * 2
    assert ok(world, "batch", name="b", limit=0)["state"] == "succeeded"


# Upgrades


@pytest.fixture
def upgrading():
    """Yields a cluster of the log version before `JOBS_SINCE`, and a function that lets its leader raise it."""
    with patch.object(Versions, "_known_to_all", return_value=JOBS_SINCE - 1) as known_to_all, cluster() as world:
        replicas = [*map(replica_of, world.nodes.values())]
        world.until(lambda: all(each.machine.version == JOBS_SINCE - 1 for each in replicas), 10, "the old version")
        yield world, lambda: known_to_all.configure_mock(return_value=KNOWN)


def test_rolling_upgrade_serves_old_jobs_and_then_offers_batches(upgrading):
    world, allow_raise = upgrading
    ok(world, "config", queue="q", dead_letter_queue="letters")
    dead = ok(world, "enq_batch", queue="q", messages=[{"payload": LARGE}] * 5)["msg_ids"][0]
    ok(world, "reject", **receive(world), reason="it is corrupt")
    last, *deliveries = [receive(world) for _ in range(4)]
    refused = [("batch/open", {"name": "b"}), ("push", {"queue": "q", "payload": 1, "keep": 60})]

    for node, delivery in zip(world.nodes.values(), deliveries, strict=True):
        replica_of(node).request_snapshot(drop_log=True)
        world.until(lambda node=node: replica_of(node).core.log.snapshot.index, 10, "the node has a snapshot")
        stop(world, node)
        node.start()
        until_caught_up(world)
        assert [ask(world, path, node.name, **body)["reason"] for path, body in refused] == ["not_ready"] * 2
        ok(world, "extend", node.name, **delivery, progress=1)
        assert ok(world, "job", node.name, msg_id=delivery["msg_id"])["state"] == "in_flight"
        ok(world, "ack", node.name, **delivery, result=LARGE)
    allow_raise()
    until_raised(world)

    ok(world, "config", queue="q", keep=60)
    ok(world, "ack", **last, result=LARGE)
    ok(world, "ack", **running_member(world))
    assert ok(world, "job", "n3", msg_id=last["msg_id"])["result"] == LARGE
    assert ok(world, "job", msg_id=dead)["state"] == "dead"
    assert ok(world, "deq", queue="letters")["failure"] == "it is corrupt"
    assert states(world) == ["succeeded", "ready", "skipped"]
    assert len(state_hashes(world)) == 1


def test_node_that_has_missed_the_new_version_loses_no_result(upgrading):
    world, allow_raise = upgrading
    leader, follower, _ = leader_first(world, "queue")
    world.cut(leader.name, follower.name, both_ways=False)
    allow_raise()
    world.until(lambda: replica_of(leader).machine.version == KNOWN, 10, "the leader has the new version")
    ok(world, "push", leader.name, queue="q", payload=1, keep=60)
    delivery = receive(world, node=leader.name)
    assert replica_of(follower).machine.version < JOBS_SINCE

    acking = world.new_client().start(attempt(world, follower.name, "ack", **delivery, result=7), "ack")
    world.sleep(0.05)
    world.mend()
    world.until(acking.done, 10, "the ack has a response")

    assert acking.result().json()["ok"]
    assert ok(world, "job", msg_id=delivery["msg_id"]).get("result") == 7


# Timers


def pass_a_day(world):
    """Passes all but the last minutes of a day, in which all nodes lose power once."""
    world.sleep(DAY_S / 2)
    # A skip omits the entries that record the time.
    ok(world, "push", queue="other", payload=1)
    for node in world.nodes.values():
        node.power_off()
    world.heal()
    until_caught_up(world)
    world.sleep(DAY_S / 2 - 300)


def test_idle_open_batch_fails_after_a_day_and_is_forgotten_a_day_after_its_last_job(world):
    Skipping(world)
    ok(world, "batch/open", name="b", final=FINALS)

    pass_a_day(world)
    assert states(world) == ["open", "waiting", "waiting"]
    assert ok(world, "batch", name="b", wait=600)["age_s"] == pytest.approx(DAY_S, abs=1)
    assert states(world) == ["failed", "dead", "ready"]

    ok(world, "pop", queue="failed")
    ok(world, "purge", queue="succeeded", state="dead")
    pass_a_day(world)
    assert ok(world, "batch/open", name="b")["duplicate"]
    world.sleep(600)
    assert ask(world, "batch", name="b")["reason"] == "not_found"
    assert [store_of(replica_of(each)).batches.bytes for each in world.nodes.values()] == [0] * 3


def test_redriven_final_message_dies_again_if_its_batch_stays_failed_for_a_day(world):
    Skipping(world)
    ok(world, "reject", **running_member(world))
    ok(world, "redrive", queue="succeeded")

    pass_a_day(world)
    assert states(world) == ["failed", "waiting", "ready"]
    world.sleep(600)

    assert states(world) == ["failed", "dead", "ready"]
    assert len(state_hashes(world)) == 1
