"""Tests that a request for a mistyped queue reports no success."""

import pytest

KEY = {"headers": {"Idempotency-Key": "k"}}
WRITES = [
    ("purge", {}),
    ("purge", {"group": "a", "background": True}),
    ("redrive", {}),
    ("redrive", {"msg_ids": ["1"]}),
    ("move", {"to": "other"}),
]


@pytest.mark.parametrize(("path", "fields"), WRITES)
async def test_write_to_a_missing_queue_is_not_found_and_changes_nothing(not_upgraded, path, fields):
    answer = await not_upgraded.ok(path, {"queue": "mial", **fields})

    assert (answer["ok"], answer["reason"]) == (False, "not_found")
    assert "`mial`" in answer["detail"]
    assert not_upgraded.node.applied == []


@pytest.mark.parametrize(("path", "fields"), WRITES)
async def test_retry_gets_its_response_after_the_queue_is_deleted(served, path, fields):
    await served.ok("config", {"queue": "mail"})
    first = await served.ok(path, {"queue": "mail", **fields}, **KEY)
    await served.ok("delete", {"queue": "mail"})

    assert first["ok"]
    assert await served.ok(path, {"queue": "mail", **fields}, **KEY) == {**first, "replayed": True}


@pytest.mark.parametrize(
    "query", [{"queue": "mial"}, {"queue": "mial", "state": "dead"}, {"queue": "mial", "msg_id": 1}, {}]
)
async def test_peek_of_a_missing_queue_is_not_found(served, query):
    await served.ok("push", {"queue": "mail", "payload": 1})

    _, answer = await served.get("peek", **{name: str(value) for name, value in query.items()})

    assert (answer["ok"], answer["reason"], answer["messages"], answer["next"]) == (False, "not_found", [], None)


async def test_peek_by_id_needs_no_queue(served):
    await served.ok("push", {"queue": "mail", "payload": 1})

    assert (await served.get("peek", msg_id="1"))[1]["queue"] == "mail"


async def test_queue_of_a_schedule_is_known_before_its_first_run(served):
    await served.ok("schedule", {"name": "weekly", "queue": "mail", "cron": "0 8 * * MON", "payload": 1})

    assert (await served.get("peek", queue="mail"))[1]["ok"]
    assert all([(await served.ok(path, {"queue": "mail", **fields}))["ok"] for path, fields in WRITES])
