"""Tests the `not_before` field in requests."""

from typing import Any

import pytest

from mufakat_server.services.queue.replicated.model.commands import ReachDate
from tests.services.queue.server import Queues
from tests.tiers import STREAM_AT_NIGHT

#: 2026-12-20T20:00:00Z
NOW_S = 1_797_796_800
AT_EIGHT = "2026-12-21T08:00:00+01:00"
UNTIL_EIGHT_MS = 11 * 3_600_000


@pytest.fixture
def served(not_upgraded):
    pass_to(not_upgraded, 0)
    return not_upgraded


def pass_to(served: Queues, after_s: float) -> None:
    """Sets the node's wall clock to `after_s` seconds after `NOW_S`."""
    served.host.host_state.wall_clock.own_us = lambda: round((NOW_S + after_s) * 1_000_000)


@pytest.mark.parametrize(
    ("path", "body"),
    [("push", {"queue": "default", "payload": 1}), ("enq", {"value": 1}), ("enq_batch", {"payload": 1})],
)
async def test_message_is_delivered_exactly_at_not_before(served, path, body):
    message = {**body, "not_before": AT_EIGHT}
    await served.ok(path, {"messages": [message]} if path == "enq_batch" else message)

    served.node.log.apply(ReachDate(NOW_S * 1000 + UNTIL_EIGHT_MS - 1))
    before = await served.ok("deq")
    served.node.log.apply(ReachDate(NOW_S * 1000 + UNTIL_EIGHT_MS))

    assert before["reason"] == "empty"
    assert (await served.ok("deq"))["ok"]


async def test_date_in_the_past_means_no_delay(served):
    for moment in ("2026-12-20T20:00:00Z", "0001-01-01T00:00:00+14:00"):
        await served.ok("push", {"queue": "default", "payload": 1, "not_before": moment})

    assert len((await served.ok("deq", {"max": 9}))["messages"]) == 2


@STREAM_AT_NIGHT
@pytest.mark.parametrize("path", ["push", "enq", "enq_batch", "ack"])
@pytest.mark.parametrize("age_s", [-1, 60, 61, 365 * 86_400])
async def test_an_old_date_gets_a_warning(served, path, age_s):
    """A wrong year is a common mistake. The message is sent anyway. A retry warns only of a much older date."""
    served.upgrade()
    await served.ok("enq", {"value": 0})
    step = await served.ok("deq")
    message = {"queue": "default", "value" if path == "enq" else "payload": 1, "not_before": AT_EIGHT}
    bodies = {"enq_batch": {"messages": [message]}, "ack": {"msg_id": step["msg_id"], "then": [message]}}
    pass_to(served, UNTIL_EIGHT_MS / 1000 + age_s)

    answers = [await served.ok(path, bodies.get(path, message), headers={"Idempotency-Key": "k"}) for _ in range(2)]

    warning = f"The date {AT_EIGHT} is in the past, so the message is not delayed."
    assert [each.get("warning") for each in answers] == [warning if age_s > most else None for most in (60, 86_400)]
    assert (await served.ok("deq"))["ok"] is (age_s >= 0)


async def test_peek_counts_down_to_a_date_by_the_wall_clock(served):
    served.upgrade()
    sent = await served.ok("push", {"queue": "default", "payload": 1, "not_before": AT_EIGHT})
    pass_to(served, 3_600)

    for query in ({"state": "delayed"}, {"msg_id": sent["msg_id"]}):
        _, answer = await served.get("peek", **query)
        assert [each["due_in_s"] for each in answer["messages"]] == [10 * 3_600]


@pytest.mark.parametrize("path", ["push", "enq_batch"])
async def test_later_retry_with_the_same_date_is_replayed(served, path):
    """A retry matches at any later time and in any time zone. Another date or an equal `delay` does not match."""
    key = {"headers": {"Idempotency-Key": "k"}}

    def asked(**when: Any) -> dict[str, Any]:
        message = {"payload": 1, **when}
        return {"messages": [{"payload": 0}, message]} if path == "enq_batch" else {"queue": "default", **message}

    first = await served.ok(path, asked(not_before=AT_EIGHT), **key)
    served.upgrade()
    pass_to(served, 30.5)
    again = await served.ok(path, asked(not_before=AT_EIGHT), **key)
    pass_to(served, 2 * UNTIL_EIGHT_MS / 1000)
    elsewhere = await served.ok(path, asked(not_before="2026-12-21T07:00:00Z"), **key)
    others = [
        await served.post(path, asked(not_before="2026-12-21T08:00:01+01:00"), **key),
        await served.post(path, asked(delay=UNTIL_EIGHT_MS / 1000), **key),
    ]

    assert again == elsewhere == {**first, "replayed": True}
    assert [status for status, _ in others] == [422, 422]


@pytest.mark.parametrize(
    ("when", "told"),
    [
        ({"not_before": "2026-12-21T08:00:00"}, "needs a time zone"),
        ({"not_before": "tomorrow"}, "`messages[0].not_before`"),
        ({"not_before": AT_EIGHT, "delay": 5}, "`messages[0].delay` and `messages[0].not_before` cannot be combined"),
        ({"not_before": "2027-12-21T20:00:00.001Z"}, "31622400 seconds, 366 days"),
        ({"not_before": AT_EIGHT, "ttl": 3600}, "`messages[0].ttl` must be longer than `messages[0].not_before`"),
    ],
    ids=["no zone", "not a date", "with a delay", "too far away", "expired by then"],
)
async def test_invalid_not_before_is_rejected(served, when, told):
    status, answer = await served.post("enq_batch", {"messages": [{"payload": 1, **when}]})

    assert (status, answer["reason"]) == (400, "bad_request")
    assert told in answer["detail"]
    assert served.node.applied == []
