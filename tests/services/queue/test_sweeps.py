"""Tests that purge, redrive and delete run to their end, and report their true state."""

import asyncio
from typing import Any

import pytest

from mufakat_server.raft.errors import NoLeader, OutcomeUnknown
from mufakat_server.services.queue.api import sweeps
from mufakat_server.services.queue.local import sweeping
from mufakat_server.services.queue.replicated.model.commands import Configure, Purge
from mufakat_server.services.queue.replicated.model.messages import READY
from mufakat_server.services.queue.replicated.sweeps import apply, scanning, state
from mufakat_server.services.queue.replicated.sweeps.commands import ContinueSweep, StartSweep
from tests.services.queue.move_tools import put, ready
from tests.services.queue.server import Queues

KEY = {"headers": {"Idempotency-Key": "k" * 128}}
PURGE = StartSweep("purge", ("q", (READY,)))


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(scanning, "SWEEP_PER_ENTRY_MAX", 2)
    monkeypatch.setattr(sweeping, "RETRY_PAUSE_S", 0)


async def nine_dead(served: Queues) -> None:
    await served.ok("enq_batch", {"queue": "q", "messages": [{"value": n} for n in range(9)]})
    for message in (await served.ok("deq", {"queue": "q", "max": 9}))["messages"]:
        await served.ok("reject", {"msg_id": message["msg_id"], "receipt": message["receipt"]})


def fail_second_proposal(served: Queues, monkeypatch: pytest.MonkeyPatch, error: type[Exception]) -> None:
    propose, proposed = served.node.propose, []

    async def failing(command: bytes, **_: Any) -> Any:
        proposed.append(command)
        if len(proposed) != 2:
            return await propose(command)
        if error is OutcomeUnknown:
            await propose(command)
        raise error

    monkeypatch.setattr(served.node, "propose", failing)


def test_sweep_continues_from_a_snapshot_and_spares_newer_messages(queue):
    put(queue, "q", b"1", b"2", b"3")
    queue(PURGE)
    put(queue, "q", b"newer")
    twin = queue.restored()

    for each in (queue, twin) * 2:
        each(ContinueSweep(1))

    assert twin.state() == queue.state()
    assert (twin.features.sweeps.ended[1].done, ready(twin, "q")) == (3, [b"newer"])


def test_purge_of_log_version_8_runs_only_one_step(queue):
    queue.version = 8
    put(queue, "q", b"1", b"2", b"3")

    assert queue(Purge("q", (READY,))) == {"ok": True, "purged": 2, "more": True, "before_id": 4, "after_id": 2}
    assert (queue.features.sweeps.all(), ready(queue, "q")) == ([], [b"3"])


def test_overtaken_delete_spares_a_recreated_queue(queue):
    put(queue, "q", b"1", b"2", b"3")
    for command in (StartSweep("delete", ("q",)), StartSweep("delete", ("q",)), Configure("q"), ContinueSweep(1)):
        queue(command)

    assert "q" in queue.machine.store.queues


def test_number_of_sweeps_is_bounded(queue, monkeypatch):
    for module in (state, apply):
        monkeypatch.setattr(module, "SWEEPS_MAX", 1)
    for sweep_id in (1, 2, 3):
        put(queue, "q", b"1", b"2", b"3")
        assert (queue(PURGE)["sweep_id"], queue(PURGE)["reason"]) == (str(sweep_id), "quota")
        queue(ContinueSweep(sweep_id))
        queue = queue.restored()

    assert [each.id for each in queue.features.sweeps.all()] == [3]


@pytest.mark.parametrize("error", [NoLeader, OutcomeUnknown])
async def test_request_outlasts_a_failed_step(served, monkeypatch, error):
    """A retry gets the same count. Another request with the same key is rejected."""
    await nine_dead(served)
    fail_second_proposal(served, monkeypatch, error)

    assert await served.ok("redrive", {"queue": "q"}, **KEY) == {"ok": True, "moved": 9, "dead": 0}
    assert (await served.ok("redrive", {"queue": "q"}, **KEY))["moved"] == 9
    status, refused = await served.post("redrive", {"queue": "other"}, **KEY)
    assert (status, set(refused)) == (422, {"ok", "reason", "detail"})
    assert len((await served.ok("deq", {"queue": "q", "max": 20}))["messages"]) == 9


async def test_half_done_purge_has_an_unknown_outcome_until_a_retry(served, monkeypatch):
    await nine_dead(served)
    monkeypatch.setattr(sweeping, "RETRY_S_MAX", 0)
    fail_second_proposal(served, monkeypatch, NoLeader)

    assert (await served.post("purge", {"queue": "q"}, **KEY))[0] == 504
    assert (await served.ok("purge", {"queue": "q"}, **KEY))["purged"] == 9


async def test_background_redrive_shows_its_progress_and_its_limit(served):
    await nine_dead(served)
    await served.ok("config", {"queue": "q", "max_messages": 5})
    row = {"sweep_id": "1", "operation": "redrive", "count": 9}

    started = await served.ok("redrive", {"queue": "q", "background": True}, **KEY)
    (_, running), (_, foreign) = await asyncio.gather(*(served.get("sweeps", queue=q, sweep_id="1") for q in "qx"))
    joined = await served.ok("redrive", {"queue": "q"}, **KEY)
    _, ended = await served.get("sweeps", queue="q")

    assert started == {"ok": True, "sweep_id": "1", "count": 9, "moved": 2, "dead": 7}
    assert (running["sweeps"], foreign["sweeps"]) == ([{**row, "state": "running", "done": 2}], [])
    assert joined == {"ok": True, "replayed": True, "moved": 5, "dead": 4, "limit": "max_messages"}
    assert ended["sweeps"] == [{**row, "state": "completed", "done": 5, "limit": "max_messages"}]


@pytest.mark.parametrize("background", [False, True])
@pytest.mark.parametrize(("purged", "left"), [("dead", 9), ("ready", 0)])
async def test_purge_acts_after_an_earlier_redrive(served, purged, left, background):
    await nine_dead(served)
    await served.ok("redrive", {"queue": "q", "background": True})

    await served.ok("purge", {"queue": "q", "state": purged, "background": background})
    for sweep_id in (1, 2) * 5:
        served.node.log.apply(ContinueSweep(sweep_id))

    _, stats = await served.get("stats", queue="q")
    assert (stats["ready"], stats["dead"]) == (left, 0)


async def test_purge_finds_a_redrive_that_its_node_has_not_applied_yet(served, monkeypatch):
    await nine_dead(served)

    async def catch_up(*_: Any) -> None:
        served.node.log.apply(StartSweep("redrive", ("q",)))

    monkeypatch.setattr(served.node, "read_index", catch_up)

    assert (await served.ok("purge", {"queue": "q", "state": "dead"}))["purged"] == 0


async def test_retried_purge_does_not_wait_for_a_later_redrive(served):
    await served.ok("config", {"queue": "q"})
    await served.ok("purge", {"queue": "q"}, **KEY)
    await nine_dead(served)
    await served.ok("redrive", {"queue": "q", "background": True})

    assert (await served.ok("purge", {"queue": "q"}, **KEY))["replayed"]
    assert (await served.get("sweeps", queue="q"))[1]["sweeps"][0]["state"] == "running"


async def test_delete_names_the_schedules_of_its_queue(served, monkeypatch):
    monkeypatch.setattr(sweeps, "SCHEDULES_PER_SLICE", 2)
    for name, queue in (("a", "q"), ("b", "other"), ("c", "q")):
        await served.ok("schedule", {"name": name, "queue": queue, "every": 3600, "payload": 1})

    assert (await served.ok("delete", {"queue": "q"}))["schedules"] == ["a", "c"]
