"""Tests that the response and the audit log report the messages that a setting removes."""

import asyncio

import pytest

from mufakat_server.raft.errors import OutcomeUnknown
from mufakat_server.services.base.api.audit import AuditEntry
from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.queue.local import retention
from mufakat_server.services.queue.local.retention import Removals
from mufakat_server.services.queue.replicated.model.settings import QueueSettings
from tests.services.queue.move_tools import put


@pytest.fixture
def audited(monkeypatch):
    entries = asyncio.Queue()
    monkeypatch.setattr(AuditEntry, "write", lambda entry: entries.put_nowait((entry.result, entry.response)))
    return entries


@pytest.fixture(params=[FLOOR, KNOWN])
async def filled(not_upgraded, request):
    """`q` has two dead letters and three messages that are a minute old, and one new dead letter and message."""
    served = not_upgraded
    served.node.log.apply(RaiseVersion(request.param))
    await served.ok("push", {"queue": "other", "payload": 1})
    for dead, ready, wait_ms in ((2, 3, 60_000), (1, 1, 0)):
        for _ in range(dead):
            await served.ok("push", {"queue": "q", "payload": 1, "priority": 9})
            await served.ok("reject", await served.delivery("q"))
        await served.ok("enq_batch", {"queue": "q", "messages": [{"payload": 1}] * ready})
        served.node.log.advance(wait_ms)
    return served


@pytest.mark.parametrize(
    ("settings", "messages", "dead", "expiring"),
    [
        ({"message_ttl": 30}, 3, 0, 1),
        ({"dead_ttl": 30}, 0, 2, 1),
        ({"max_dead_bytes": 700}, 0, 1, 0),
        ({"dead_ttl": 30, "max_dead": 0}, 0, 3, 0),
    ],
)
async def test_setting_reports_what_it_removes(filled, audited, settings, messages, dead, expiring):
    previewed = await filled.ok("config", {"queue": "q", "dry_run": True, **settings})
    assert audited.empty()
    answer = await filled.ok("config", {"queue": "q", **settings})
    filled.node.log.advance(1_000)
    _, stats = await filled.get("stats", queue="q")

    assert previewed == answer == {"ok": True, "removes": {"messages": messages, "dead": dead, "expiring": expiring}}
    assert audited.get_nowait() == ("ok", {"removes": Removals(messages, dead, expiring)})
    assert (stats["ready"], stats["dead"]) == (4 - messages, 3 - dead)


async def test_longer_retention_is_not_reported(filled, audited):
    assert await filled.ok("config", {"queue": "q", "dead_ttl": 0, "message_ttl": 0}) == {"ok": True}
    assert audited.empty()


async def test_setting_is_audited_if_its_outcome_is_unknown(filled, audited, monkeypatch):
    async def lost(*_, **__):
        raise OutcomeUnknown

    monkeypatch.setattr(filled.node, "propose", lost)

    assert (await filled.post("config", {"queue": "q", "max_dead": 0}))[0] == 504
    assert await asyncio.wait_for(audited.get(), 10) == ("outcome_unknown", {"removes": Removals(dead=3)})


async def test_queue_keeps_working_during_the_count(queue, monkeypatch):
    monkeypatch.setattr(retention, "MESSAGES_PER_SLICE", 2)
    put(queue, "q", *[b"1"] * 20)
    store = queue.machine.store
    reduction = retention.Reduction(
        store, store.queues["q"], QueueSettings(message_ttl_ms=1), queue.time_ms + 5, queue.version
    )

    counting = asyncio.create_task(reduction.removals())
    while not counting.done():
        put(queue, "q", b"newer")
        await asyncio.sleep(0)

    assert counting.result() == Removals(messages=20)
    assert store.queues["q"].ready >= 30
