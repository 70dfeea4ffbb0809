"""Tests the requests and responses of the queue routes, beyond what the programs in `tests/released` use."""

from typing import Any

import pytest

from mufakat_server.services.queue.replicated.model.commands import Configure, Enqueue
from tests.tiers import STREAM_AT_NIGHT

NOTHING = {"ok": False, "reason": "empty", "msg_id": None, "payload": None}


@pytest.fixture
def served(not_upgraded):
    """These requests must also work during a rolling upgrade."""
    return not_upgraded


@pytest.mark.parametrize(
    "payload", ['{ "a" : 1.0, "a": 12345678901234567890 }', "null", '"\\u00fc \\ud83d\\ude00"', "[]"]
)
async def test_payload_is_returned_byte_for_byte(served, payload):
    """Numbers, spaces and escapes are not normalized, and `null` is a valid payload."""
    headers = {"Content-Type": "application/json"}
    body = f'{{"queue":"q","payload":{payload}}}'
    async with served.client.post("/queue/push", data=body, headers=headers) as response:
        assert response.status == 200
    async with served.client.post("/queue/pop", json={"queue": "q"}) as response:
        text = await response.text()

    assert f'"item":{payload}' in text


async def test_delay_priority_and_ttl_reach_the_state_machine(served):
    """Times are seconds and may have fractions. A TTL below one millisecond must not be rounded to "no TTL"."""
    await served.ok("enq", {"value": "late", "delay": 0.25})
    await served.ok("enq", {"value": "low"})
    await served.ok("enq", {"value": "high", "priority": 9})
    await served.ok("enq", {"value": "short", "ttl": 0.0001, "priority": 9})
    served.node.log.advance(1)

    values = [message["payload"]["value"] for message in (await served.ok("deq", {"max": 9}))["messages"]]
    served.node.log.advance(249)

    assert values == ["high", "low"]
    assert (await served.ok("deq"))["payload"]["value"] == "late"


async def test_trailing_space_is_allowed_only_for_an_existing_queue(served):
    """Earlier releases accepted such names, and existing programs use them."""
    served.node.log.apply(Enqueue("jobs ", b"1"))
    served.node.log.apply(Configure("jobs ", paused=True))

    refused = [
        await served.post("push", {"queue": "more ", "payload": 2}),
        await served.post("enq_batch", {"messages": [{"queue": "more ", "payload": 2}]}),
        await served.post("config", {"queue": "more ", "paused": True}),
    ]
    await served.ok("push", {"queue": "jobs ", "payload": 2})
    await served.ok("config", {"queue": "jobs ", "paused": False})
    message = await served.ok("deq", {"queue": "jobs "})
    await served.ok("ack", {"msg_id": message["msg_id"]})
    await served.ok("delete", {"queue": "jobs ", "force": True})

    assert [400] * 3 == [status for status, _ in refused]
    assert "The field `messages[0].queue` begins or ends with a space" in refused[1][1]["detail"]
    assert 1 == message["payload"]


@pytest.mark.catches("ended_delivery_can_be_acknowledged")
async def test_nack_extend_and_reject_by_id_and_receipt(served):
    await served.ok("enq", {"value": 1})
    first = await served.ok("deq", {"visibility": 10})
    extended = await served.ok("extend", {"msg_id": "1", "receipt": first["receipt"], "visibility": 60})
    served.node.log.advance(59_999)
    hidden = await served.ok("deq")
    nacked = await served.ok("nack", {"msg_id": "1", "receipt": first["receipt"], "delay": 1})
    served.node.log.advance(1000)
    second = await served.ok("deq")
    stale = await served.ok("ack", {"msg_id": "1", "receipt": first["receipt"]})
    rejected = await served.ok("reject", {"msg_id": "1", "receipt": second["receipt"]})

    assert extended == {"ok": True, "expires_in_s": 60.0}
    assert hidden == NOTHING
    assert nacked == {"ok": True, "state": "delayed"}
    assert second["delivery"] == 2
    assert stale == {"ok": False, "reason": "stale_receipt"}
    assert rejected == {"ok": True}
    assert (await served.get("stats"))[1]["dead"] == 1


@pytest.mark.parametrize("operation", ["nack", "reject", "extend"])
@pytest.mark.parametrize("fields", [{}, {"receipt": None}], ids=["omitted", "null"])
async def test_only_an_ack_works_without_a_receipt(served, operation, fields):
    """A late request of the first consumer would otherwise take the message from the second."""
    await served.ok("enq", {"value": 1})
    await served.ok("deq")
    served.node.log.advance(30_000)
    second = await served.ok("deq")

    status, refusal = await served.post(operation, {"msg_id": "1", **fields})

    assert status == 400 and "`receipt`" in refusal["detail"]
    assert fields or "copy it from the response" in refusal["detail"]
    (peeked,) = (await served.get("peek", state="in_flight"))[1]["messages"]
    assert peeked["receipt"] == second["receipt"]
    assert await served.ok("ack", {"msg_id": "1", **fields}) == {"ok": True}


async def test_nack_of_an_expired_message_returns_expired(served):
    """The TTL ended during the delivery, so the message is not requeued. A retry gets the same response."""
    await served.ok("enq", {"value": 1, "ttl": 1})
    got = await served.ok("deq")
    served.node.log.advance(1000)
    nack = {"msg_id": got["msg_id"], "receipt": got["receipt"]}
    key = {"headers": {"Idempotency-Key": "k"}}

    assert await served.ok("nack", nack, **key) == {"ok": True, "state": "expired"}
    assert await served.ok("nack", nack, **key) == {"ok": True, "state": "expired", "replayed": True}
    assert await served.ok("nack", nack) == {"ok": False, "reason": "not_in_flight"}


@STREAM_AT_NIGHT
@pytest.mark.parametrize("msg_id", ["2", "0", "01", "-1", "१", "x", "9" * 30])
async def test_unknown_id_returns_not_in_flight(served, msg_id):
    """Ids are opaque to clients, so a malformed id gets the same response."""
    await served.ok("enq", {"value": 1})
    await served.ok("deq")

    assert await served.ok("ack", {"msg_id": msg_id}) == {"ok": False, "reason": "not_in_flight"}


async def test_malformed_id_matches_no_message_and_no_move(served):
    await served.upgrade().ok("enq_batch", {"messages": [{"value": n} for n in range(3)]})
    for message in (await served.ok("deq", {"max": 3}))["messages"]:
        await served.ok("reject", {"msg_id": message["msg_id"], "receipt": message["receipt"]})

    assert await served.ok("redrive", {"msg_ids": ["2", "none of ours"]}) == {"ok": True, "moved": 1, "dead": 2}
    assert (await served.ok("deq"))["payload"] == {"key": None, "value": 1}
    assert (await served.ok("cancel", {"msg_ids": ["one"]}))["results"] == [{"msg_id": "one", "state": "not_found"}]
    assert await served.ok("cancel_move", {"move_id": "one"}) == {"ok": False, "reason": "not_found"}


@pytest.mark.parametrize(
    ("path", "body", "place"),
    [
        ("push", {"queue": "q", "payload": 1}, ""),
        ("enq", {"value": 1}, ""),
        ("enq_batch", {"payload": 1}, "messages[1]."),
    ],
)
async def test_ttl_must_be_longer_than_the_delay(served, path, body, place):
    """Otherwise the message would silently expire before any consumer could get it."""

    def asked(delay: float) -> dict[str, Any]:
        message = {**body, "delay": delay, "ttl": 5}
        return {"messages": [body, message]} if place else message

    status, answer = await served.post(path, asked(5))
    applied = len(served.node.applied)
    await served.ok(path, asked(4.999))

    assert (status, answer["reason"], applied) == (400, "bad_request", 0)
    assert f"`{place}delay`" in answer["detail"]
    assert f"`{place}ttl`" in answer["detail"]


async def test_too_large_payload_and_full_queue_are_rejected(served):
    """The payload limit is exactly 1 MiB of JSON. The error for a full queue names the limit that was reached."""
    largest = "x" * (served.host.settings.value_bytes_max - 2)
    await served.ok("config", {"queue": "q", "max_messages": 1})

    too_large = await served.post("push", {"queue": "q", "payload": largest + "x"})
    await served.ok("push", {"queue": "q", "payload": largest})
    full = await served.post("push", {"queue": "q", "payload": 2})

    assert [(each[0], each[1]["reason"]) for each in (too_large, full)] == [(413, "too_large"), (429, "quota")]
    assert "1 messages" in full[1]["detail"]


@pytest.mark.catches("ended_delivery_is_told_again")
async def test_retried_deq_omits_deliveries_that_have_ended(served):
    """The client must not process a message that is acknowledged, delivered to another consumer or cancelled."""
    await served.upgrade().ok("enq_batch", {"messages": [{"value": value} for value in range(4)]})
    key, body = {"Idempotency-Key": "get"}, {"max": 4, "visibility": 60}
    first = await served.ok("deq", body, headers=key)
    await served.ok("ack", {"msg_id": "1"})
    await served.ok("nack", {"msg_id": "2", "receipt": "2"})
    await served.ok("deq")
    await served.ok("cancel", {"msg_ids": ["3"]})

    again = await served.ok("deq", body, headers=key)

    assert again == {"ok": True, "messages": first["messages"][3:], "replayed": True}


async def test_peek_shows_each_state_and_delivers_nothing(served):
    """Ready messages are listed in delivery order. Deadlines are in seconds."""
    for value, fields in ((1, {}), (2, {}), (3, {"priority": 1}), (4, {"delay": 9}), (5, {"priority": 9})):
        await served.ok("enq", {"value": value, **fields})
    await served.ok("reject", await served.delivery())
    await served.ok("deq", {"visibility": 20})
    served.node.log.advance(1000)

    seen = {}
    for state in ("ready", "in_flight", "delayed", "dead"):
        _, answer = await served.get("peek", state=state)
        seen[state] = [(m["payload"]["value"], m["due_in_s"], m["deliveries"]) for m in answer["messages"]]
    _, found = await served.get("peek", msg_id="3")
    _, unknown = await served.get("peek", msg_id="6")
    again = (await served.get("stats"))[1]
    status, refused = await served.get("peek", state="lost")

    assert seen == {
        "ready": [(1, None, 0), (2, None, 0)],
        "in_flight": [(3, 19.0, 1)],
        "delayed": [(4, 8.0, 0)],
        "dead": [(5, None, 1)],
    }
    assert (found["queue"], found["state"], found["next"]) == ("default", "in_flight", None)
    assert [(m["msg_id"], m["payload"]["value"], m["due_in_s"]) for m in found["messages"]] == [("3", 3, 19.0)]
    assert (unknown["state"], unknown["messages"]) == (None, [])
    assert again["delivered_total"] == 2
    assert (status, refused["reason"]) == (400, "bad_request")


async def test_search_is_paginated(served):
    for number in range(6):
        await served.ok("push", {"queue": "q", "payload": {"invoice": number, "for": "ab"[number % 2]}})

    _, first = await served.get("peek", queue="q", contains='"b"', limit=2)
    _, second = await served.get("peek", queue="q", contains='"b"', limit=2, after=first["next"])
    status, refused = await served.get("peek", queue="q", state="dead", after=first["next"])
    assert (await served.get("peek", queue="q", after="no cursor"))[0] == 400

    assert [each["payload"]["invoice"] for each in first["messages"] + second["messages"]] == [1, 3, 5]
    assert second["next"] is None
    assert (status, refused["detail"]) == (
        400,
        "The parameter `after` must be the `next` value of a page with the same `state`.",
    )


async def test_a_queue_is_purged_and_deleted(served, monkeypatch):
    """A purge removes one state, or all messages that are not in flight. A delete with deliveries needs `force`."""
    monkeypatch.setattr("mufakat_server.services.queue.replicated.sweeps.scanning.SWEEP_PER_ENTRY_MAX", 2)
    await served.ok("enq_batch", {"queue": "q", "messages": [{"value": n, "delay": n % 2} for n in range(9)]})
    await served.ok("deq", {"queue": "q"})

    answers = [
        await served.ok("purge", {"queue": "q", "state": "delayed"}),
        await served.ok("purge", {"queue": "q"}),
        await served.ok("delete", {"queue": "q"}),
        await served.ok("delete", {"queue": "q", "force": True}),
        await served.ok("delete", {"queue": "q"}),
    ]

    assert answers == [
        {"ok": True, "purged": 4},
        {"ok": True, "purged": 4},
        {"ok": False, "reason": "in_flight", "in_flight": 1},
        {"ok": True, "deleted": True, "purged": 1},
        {"ok": True, "deleted": False, "purged": 0},
    ]


async def test_config_and_stats_use_the_same_setting_names_and_units(served):
    """`peek` shows the remaining TTL of a dead letter. Setting `message_ttl` to 0 removes the TTL."""
    settings = {
        "visibility": 1.5,
        "max_deliveries": 3,
        "max_messages": 7,
        "max_bytes": 9_000,
        "message_ttl": 60,
        "paused": False,
        "max_dead": 5,
        "max_dead_bytes": 5000,
        "dead_ttl": 60,
        "retry_delay": 0.5,
        "retry_factor": 3,
        "retry_delay_max": 90,
        "dedup_window": 7,
        "dead_letter_queue": None,
        "labels": {"team": "post"},
        "concurrency": 4,
        "per_second": 0.5,
        "burst": 2,
        "group_concurrency": 0,
        "group_per_second": 30,
        "group_burst": 6,
        "keep": 8,
    }
    await served.upgrade().ok("config", {"queue": "q", **settings})
    await served.ok("push", {"queue": "q", "payload": 1})
    await served.ok("reject", await served.delivery("q"))
    served.node.log.advance(20_000)

    _, stats = await served.get("stats", queue="q")
    _, peeked = await served.get("peek", queue="q", state="dead")
    await served.ok("config", {"queue": "q", "message_ttl": 0})
    _, after = await served.get("stats", queue="q")

    assert (stats["settings"], stats["bytes"], stats["dead_bytes"]) == (settings, 760, 760), "with consumer and keep"
    assert peeked["messages"][0]["expires_in_s"] == 40
    assert after["settings"] == {**settings, "message_ttl": None}


async def test_metrics_count_served_requests(served):
    """The counters cover this node's pushes, deliveries and redeliveries. The gauges come from the state machine."""
    await served.ok("enq", {"value": 1})
    await served.ok("enq_batch", {"queue": "b", "messages": [{"value": 1}, {"value": 2}]})
    await served.ok("deq", {"visibility": 1})
    served.node.log.advance(1000)
    await served.ok("pop", {"queue": "default"})
    await served.ok("deq")
    metrics = served.host.metrics
    value = metrics.registry.get_sample_value

    assert (metrics.served.queue_push, metrics.served.queue_pop) == (3, 2)
    assert metrics.queue_redelivered_total.labels().value == 1
    assert [value("queue_depth", {"queue": each}) for each in ("default", "b", "other")] == [0, 2, 0]
    assert value("mufakat_queue_delivered_total", {"queue": "default"}) == 2
