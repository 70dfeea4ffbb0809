"""Tests that the later steps of a purge, redrive or delete undo nothing that was acknowledged after the first."""

import pytest
from msgspec.structs import astuple

from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.queue.replicated.indexes.queue import QueueCounters
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    Cancel,
    Configure,
    Delete,
    Dequeue,
    Enqueue,
    Extend,
    Nack,
    Purge,
    ReachDate,
    Redrive,
    Reject,
)
from mufakat_server.services.queue.replicated.model.messages import DEAD, DELAYED, IN_FLIGHT, READY
from mufakat_server.services.queue.replicated.model.settings import QueueSettings
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step
from mufakat_server.services.queue.replicated.sweeps import scanning
from mufakat_server.services.queue.replicated.sweeps.commands import ContinueSweep, StartSweep
from tests.services.queue.move_tools import put, ready

PURGE = Purge("q", (READY, DELAYED, DEAD))
DELETE = Delete("q", force=True)


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(scanning, "SWEEP_PER_ENTRY_MAX", 1)


def start(queue, step):
    assert "sweep_id" in queue(StartSweep(step.OP, astuple(step)))


def finish(queue):
    """Ends all sweeps, also on a replica that starts from a snapshot. Returns the store."""
    twin = queue.restored()
    for each in (queue, twin):
        while running := [*each.features.sweeps.running]:
            each(ContinueSweep(running[-1]))
    assert (twin.state(), twin.machine.used()) == (queue.state(), queue.machine.used())
    return queue.machine.store


def bury(queue, *ids):
    for id in ids:
        assert queue(Reject(id))["ok"]


def test_queue_is_new_after_the_first_step_of_a_delete(queue):
    queue(Configure("q", max_messages=3, visibility_ms=7, labels=(("old", "1"),)))
    for dedup_id, until_done in (("a", False), ("b", False), ("c", True)):
        queue(Enqueue("q", b"old", group="g", dedup_id=dedup_id, until_done=until_done))
    start(queue, DELETE)
    assert "q" not in queue.machine.store.queues

    queue(Configure("q", max_deliveries=77, labels=(("new", "1"),)))
    sent = [queue(Enqueue("q", b"new", group="g", dedup_id=each)) for each in "abcd"]
    (first,) = queue(Dequeue("q", 9))["messages"]
    store = finish(queue)

    assert ([each.get("duplicate") for each in sent], first["msg_id"]) == ([None] * 4, sent[0]["msg_id"])
    assert store.queues["q"].settings == QueueSettings(max_deliveries=77, labels=(("new", "1"),))
    assert store.queues["q"].counters == QueueCounters(enqueued=4, delivered=1, last_arrival=store.next_id)
    assert (store.bytes, queue.features.sweeps.get(1).done) == (store.queues["q"].bytes, 3)
    assert queue(Enqueue("q", b"again", dedup_id="a"))["duplicate"]


@pytest.mark.parametrize("creation", [Configure("q"), Configure("x", dead_letter_queue="q"), Move("x", "q", 0, 0)])
def test_empty_queue_that_is_created_during_a_delete_survives(queue, creation):
    put(queue, "q", b"1", b"2")
    start(queue, DELETE)

    queue(creation)

    assert "q" in finish(queue).queues


def test_leftovers_are_out_of_reach_and_never_return(queue):
    put(queue, "q", b"dead", b"dead", b"in flight", b"ready")
    queue(Dequeue("q", 3, 1_000, consumer="worker"))
    bury(queue, 1, 2)
    queue(Enqueue("q", b"delayed", delay_ms=1_000))
    queue(Enqueue("q", b"dated", date_ms=5))
    start(queue, DELETE)
    store = queue.machine.store

    assert [queue(each)["reason"] for each in (Ack(3), Nack(3), Extend(3), Reject(3))] == ["not_in_flight"] * 4
    assert queue(Cancel((4,)))["results"][0]["state"] == "not_found"
    assert (queries.find(store, 4, queue.time_ms, wall_ms=0), store.dead_bytes) == (None, 0)
    queue = queue.restored()
    queue.advance(2_000)
    queue(ReachDate(5))
    store = finish(queue)

    assert (store.queues, store.bytes, len(store.consumers), queue.features.sweeps.get(1).done) == ({}, 0, 0, 6)


def test_sweeps_of_a_recreated_queue_count_only_its_own_messages(queue):
    put(queue, "q", b"1", b"2", b"3")
    start(queue, DELETE)
    put(queue, "q", b"4")
    assert queue(StartSweep(PURGE.OP, astuple(PURGE)))["purged"] == 1
    assert ready(queue, "q") == []
    put(queue, "q", b"5", b"6")
    start(queue, DELETE)
    put(queue, "q", b"kept")

    store = finish(queue)

    assert ([each.done for each in queue.features.sweeps.all()], len(store.messages)) == ([2, 3], 1)


def test_delete_ends_with_its_last_leftover(queue, monkeypatch):
    monkeypatch.setattr(scanning, "SCANNED_PER_ENTRY_MAX", 2)
    put(queue, "q", b"1", b"2", b"3")
    put(queue, "other", *[b"kept"] * 9)
    start(queue, DELETE)

    for each in (queue.restored(), queue):
        each(ContinueSweep(1))
        each(ContinueSweep(1))

        store = each.machine.store
        assert (each.features.sweeps.running, store.leftovers, len(store.messages)) == ({}, {}, 9)


@pytest.mark.parametrize("step", [PURGE, DELETE])
def test_older_messages_that_arrive_from_other_queues_are_spared(queue, step):
    put(queue, "q", b"1")
    put(queue, "from", b"failed", b"moved")
    put(queue, "q", b"2", b"3")
    start(queue, step)

    queue(Configure("from", dead_letter_queue="q"))
    queue(Dequeue("from"))
    bury(queue, 2)
    queue(Move("from", "q", 0, 0))
    queue(MoveOn((Step(1, 0, 9),)))
    finish(queue)

    assert ready(queue, "q") == [b"failed", b"moved"]


def test_purge_spares_deliveries_that_end_after_its_start(queue):
    put(queue, "q", b"rejected", b"dead", b"dead", b"returned", b"ready")
    queue(Dequeue("q", 4))
    bury(queue, 2, 3)
    queue(Enqueue("q", b"delayed", delay_ms=1_000))
    start(queue, PURGE)

    bury(queue, 1)
    queue(Nack(4))
    queue.advance(1_000)

    assert [id for id, _ in finish(queue).messages.items()] == [1, 4]


def test_purged_message_makes_no_duplicate(queue):
    put(queue, "q", b"1")
    queue(Enqueue("q", b"old", dedup_id="a", until_done=True))
    start(queue, PURGE)

    queue(Enqueue("q", b"new", dedup_id="a", until_done=True))

    assert (finish(queue).queues["q"].counters.purged, ready(queue, "q")) == (2, [b"new"])


def test_purged_messages_are_neither_extended_nor_redriven(queue):
    put(queue, "q", b"dead", b"dead", b"in flight")
    queue(Dequeue("q", 3))
    bury(queue, 1, 2)
    start(queue, Purge("q", (READY, IN_FLIGHT, DEAD)))

    assert (queue(Extend(3))["reason"], queue(Redrive("q"))["moved"]) == ("not_in_flight", 0)
    assert finish(queue).bytes == 0


def test_redrive_spares_a_message_that_is_rejected_after_its_start(queue):
    put(queue, "q", b"1", b"2", b"3")
    queue(Dequeue("q", 3))
    bury(queue, 1, 3)
    start(queue, Redrive("q"))

    bury(queue, 2)

    assert ([*finish(queue).queues["q"].dead], ready(queue, "q")) == ([2], [b"1", b"3"])


@pytest.mark.parametrize(("last_version", "kept"), [(9, []), (10, [b"3"])])
def test_purge_of_log_version_9_gets_a_scope_when_the_version_rises(queue, last_version, kept):
    queue.version = 9
    put(queue, "q", b"1", b"2", b"3", b"4")
    queue(Dequeue("q", 4))
    for id in (1, 2, 4):
        queue(Nack(id))
    start(queue, PURGE)
    queue.version = last_version
    queue(ContinueSweep(1))

    queue(Nack(3))
    finish(queue)

    assert ready(queue, "q") == kept


@pytest.mark.parametrize("last_version", [9, 10])
def test_delete_of_log_version_9_resets_the_settings_in_its_last_step(queue, last_version):
    queue.version = 9
    queue(Configure("q", max_deliveries=77))
    put(queue, "q", b"1", b"2", b"3")
    start(queue, DELETE)
    put(queue, "q", b"newer")
    queue.version = last_version

    assert (finish(queue).queues["q"].settings, ready(queue, "q")) == (QueueSettings(), [b"newer"])


@pytest.mark.parametrize("started_in", [9, KNOWN])
async def test_settings_survive_a_background_delete(queue, served, started_in):
    queue.version, queue.time_ms, log = started_in, 0, served.node.log
    queue(Configure("q", visibility_ms=7_000))
    put(queue, "q", b"1", b"2", b"3", b"4")
    start(queue, DELETE)
    served.node.machine.inner.restore(queue.state())

    await served.ok("config", {"queue": "q", "paused": True})
    for _ in range(4):
        log.apply(ContinueSweep(1))

    _, stats = await served.get("stats", queue="q")
    assert (stats["ready"], stats["settings"]["paused"], stats["settings"]["visibility"]) == (0, True, 30)


async def test_preview_of_settings_counts_no_leftovers(served):
    await served.ok("enq_batch", {"queue": "q", "messages": [{"value": n, "ttl": 900} for n in range(3)]})
    await served.ok("delete", {"queue": "q", "background": True})
    await served.ok("enq", {"queue": "q", "value": "new"})

    preview = await served.ok("config", {"queue": "q", "message_ttl": 60, "dry_run": True})

    assert preview["removes"]["expiring"] == 1
