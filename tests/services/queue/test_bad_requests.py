"""Tests the queue requests that a node rejects. `tests/services/protocols/http/openapi` covers the schema
constraints."""

import pytest

from tests.tiers import STREAM_AT_NIGHT

LONG = "q" * 257
SCHEDULE = {"name": "report", "queue": "jobs", "payload": 1}
WEEKLY = {**SCHEDULE, "cron": "0 8 * * MON"}
ZONE = "`zone` must be a time zone such as `Europe/Berlin`"


@pytest.mark.long
@STREAM_AT_NIGHT
@pytest.mark.parametrize(
    ("path", "body", "detail"),
    [
        *[(path, {"queue": LONG}, "`queue`") for path in ("deq", "pop", "config", "redrive", "purge", "delete")],
        ("enq", {"value": 1, "queue": LONG}, "`queue`"),
        ("enq", {"value": 1, "key": "k" * 10_000}, "`key`"),
        ("enq", {"value": 1, "dedup": "window"}, "`dedup_id`"),
        ("push", {"queue": "a\nb", "payload": 1}, "`queue`"),
        ("push", {"queue": "q", "payload": 1, "headers": ["a"]}, "`headers`"),
        ("push", {"queue": "q", "payload": 1, "headers": "a"}, "`headers`"),
        ("enq_batch", {"messages": [{"value": 1}, {"value": 1, "queue": LONG}]}, "`messages[1].queue`"),
        ("enq_batch", {"messages": [{"value": 1}, {}]}, "`messages[1]`"),
        ("enq_batch", {"messages": [{"value": 1, "payload": 1}]}, "`messages[0]`"),
        ("deq", {"consumer": LONG}, "The field `consumer` has 257 bytes as UTF-8; at most 256 are allowed."),
        ("ack", {}, "`msg_id`"),
        ("ack", {"msg_id": "1", "messages": ["1"]}, "`msg_id`"),
        ("ack", {"messages": ["1"], "receipt": "1"}, "`receipt`"),
        ("ack", {"messages": ["1"], "then": [{"payload": 1}]}, "The field `then` requires a single `msg_id`."),
        ("purge", {}, "`queue`"),
        ("purge", {"queue": "q", "state": "lost"}, "`state`"),
        ("config", {"queue": "mail", "dead_letter_queue": "mail"}, "`dead_letter_queue` must name another queue"),
        ("config", {"dead_letter_queue": "a\n"}, "`dead_letter_queue` contains a control character"),
        ("config", {"dead_letter_queue": " a"}, "`dead_letter_queue` begins or ends with a space"),
        ("config", {"labels": {"": "x"}}, "`labels.` is empty"),
        ("config", {"labels": {"a": 1}}, "`labels"),
        ("config", {"labels": {"a": "1", "x" * 300: "x"}}, "x` has 300 bytes"),
        ("move", {"queue": "dead", "to": "dead"}, "`to` must differ from `queue`"),
        ("move", {"queue": "dead", "to": " jobs"}, "`to` begins or ends with a space"),
        ("move", {"queue": "", "to": "jobs"}, "`queue` is empty"),
        ("move", {"queue": "dead", "to": "jobs", "per_second": 0}, "`per_second`"),
        ("schedule", SCHEDULE, "exactly one of `cron` and `every`"),
        ("schedule", {**WEEKLY, "every": 5}, "exactly one of `cron` and `every`"),
        ("schedule", {**SCHEDULE, "cron": "0 8 * *"}, "`cron` is not a valid cron expression: it needs five fields"),
        ("schedule", {**SCHEDULE, "cron": "0 25 * * *"}, "`cron` is not a valid cron expression: bad hour"),
        ("schedule", {**SCHEDULE, "cron": "0 0 29 2 MON#5", "zone": "Berlin"}, ZONE),
        ("schedule", {**SCHEDULE, "cron": "* * */20 * 1L"}, "`cron` never matches a date"),
        ("schedule", {**SCHEDULE, "every": 0.5}, "`every`"),
        ("schedule", {**SCHEDULE, "every": 5, "zone": "Berlin"}, ZONE),
        ("schedule", {**WEEKLY, "missed": "some"}, "`missed`"),
        ("schedule", {**WEEKLY, "group": ""}, "`group` is empty"),
        ("schedule", {**WEEKLY, "dedup_id": LONG}, "`dedup_id`"),
        ("schedule", {**WEEKLY, "name": ""}, "`name` is empty"),
        ("schedule", {**WEEKLY, "queue": " jobs"}, "`queue` begins or ends with a space"),
        ("schedule", {**WEEKLY, "ttl": 5, "delay": 5}, "`ttl` must be longer than `delay`"),
    ],
)
async def test_invalid_request_is_rejected_and_not_replicated(served, path, body, detail):
    status, answer = await served.post(path, body)

    assert (status, answer["ok"], answer["reason"]) == (400, False, "bad_request")
    assert detail in answer["detail"]
    assert served.node.applied == []


@pytest.mark.parametrize(
    ("path", "body", "status", "detail"),
    [
        ("enq", {"value": 1, "headers": {"a": "x" * 65_536}}, 413, "has 65544 bytes of JSON; at most 65536"),
        ("config", {"labels": {"a": "x" * 200_000}}, 429, "setting them to null"),
    ],
)
async def test_too_large_headers_and_labels_are_rejected(served, path, body, status, detail):
    answered, answer = await served.post(path, body)

    assert (answered, answer["reason"]) == (status, "too_large" if status == 413 else "quota")
    assert detail in answer["detail"]
