"""Batches, through HTTP and the stream. `test_jobs_random` compares their rules with a model."""

import asyncio

import pytest

from mufakat_server.services.queue.local.parts import local_queues
from mufakat_server.services.queue.replicated.model.limits import BATCH_DEPTH_MAX
from tests.helpers import eventually

FINALS = [{"queue": when, "payload": when, "when": when, "keep": 60} for when in ("succeeded", "failed", "ended")]


def member(key, batch="b", **fields):
    return {"queue": "q", "payload": key, "batch": batch, "member": key, **fields}


async def closed_batch(served, *keys, **fields):
    await served.ok("batch/open", {"name": "b", "final": FINALS})
    await served.ok("enq_batch", {"messages": [member(key, **fields) for key in keys]})
    await served.ok("batch/close", {"name": "b"})


async def shown(served, name="b", **query):
    return (await served.get("batch", name=name, **query))[1]


async def states(served, name="b"):
    batch = await shown(served, name)
    return [batch["state"], *(each["state"] for each in batch["final"])]


async def test_last_ack_releases_the_final_messages(served):
    await closed_batch(served, "1", "2", keep=60)
    await served.ok("ack", {**await served.delivery("q"), "result": "one"})
    assert await states(served) == ["running", "waiting", "waiting", "waiting"]

    await served.ok("ack", {**await served.delivery("q"), "result": "two"})

    assert await states(served) == ["succeeded", "ready", "skipped", "ready"]
    assert [(each["member"], each["result"]) for each in (await shown(served))["members"]] == [
        ("1", "one"),
        ("2", "two"),
    ]
    final = await served.ok("deq", {"queue": "succeeded"})
    assert final["batch"] == "b" and "member" not in final


@pytest.mark.parametrize("order", [("q", "succeeded"), ("succeeded", "q")])
async def test_member_and_final_message_can_be_redriven_in_either_order(served, order):
    await closed_batch(served, "1")
    await served.ok("reject", await served.delivery("q"))
    assert await states(served) == ["failed", "dead", "ready", "ready"]
    await served.ok("pop", {"queue": "ended"})

    for queue in order:
        await served.ok("redrive", {"queue": queue})
    assert await states(served) == ["running", "waiting", "ready", "done"]
    await served.ok("pop", {"queue": "q"})

    assert await states(served) == ["succeeded", "ready", "ready", "done"]


async def test_repeated_fan_out_changes_nothing(served):
    await closed_batch(served, "1", "2", "1")
    before = await shown(served)

    await closed_batch(served, "2", "1")

    after = await shown(served)
    assert after["counts"] == {"members": 2, "unfinished": 2, "done": 0, "failed": 0}
    assert (after["members"], after["final"]) == (before["members"], before["final"])


async def test_only_a_running_member_adds_to_a_closed_batch(served):
    await closed_batch(served, "1")
    delivery = await served.delivery("q")

    refused = [await served.post("push", member("2", added_by=by)) for by in (None, delivery | {"receipt": "99"})]
    await served.ok("push", member("2", added_by=delivery))
    await served.ok("pop", {"queue": "q"})
    await served.ok("ack", {**delivery, "then": [member("3")]})

    assert [(code, error["reason"]) for code, error in refused] == [(409, "batch_closed")] * 2
    assert (await shown(served))["counts"] == {"members": 3, "unfinished": 1, "done": 2, "failed": 0}
    assert (await states(served))[0] == "running"


async def test_failure_of_a_final_job_travels_to_the_parent(served):
    await served.ok("batch/open", {"name": "top"})
    await served.ok("batch/open", {"name": "b", "parent": "top", "final": FINALS[:1]})
    for name in ("top", "b"):
        await served.ok("batch/close", {"name": name})
    assert (await states(served, "top"), await states(served)) == (["running"], ["succeeded", "ready"])

    await served.ok("reject", await served.delivery("succeeded"))

    assert await states(served, "top") == ["failed"]
    assert (await shown(served, "top"))["members"] == [{"member": "b", "state": "failed"}]


async def test_cancelled_batch_ends_with_its_last_delivery(served):
    await closed_batch(served, "1", "2")
    delivery = await served.delivery("q")
    waiting = asyncio.create_task(shown(served, wait=60))
    await eventually(lambda: local_queues(served.host).ends.count == 1)

    assert (await served.ok("batch/cancel", {"name": "b"}))["state"] == "cancelling"
    assert (await served.post("push", member("3", added_by=delivery)))[1]["reason"] == "batch_cancelled"
    assert [each["name"] for each in (await served.get("batches"))[1]["batches"]] == ["b"]
    await served.ok("ack", delivery)

    assert (await waiting)["counts"]["failed"] == 2
    assert await states(served) == ["cancelled"] * 4
    assert (await served.get("batches"))[1]["batches"] == []


@pytest.mark.parametrize(
    ("only", "expected"), [(None, "12345"), ("unfinished", "345"), ("done", "1"), ("failed", "2")]
)
async def test_pages_list_each_member_once(served, only, expected):
    await closed_batch(served, *"12345")
    await served.ok("pop", {"queue": "q"})
    await served.ok("reject", await served.delivery("q"))

    keys, query = [], {"only": only} if only else {}
    while query is not None:
        page = await shown(served, limit=2, **query)
        keys += [each["member"] for each in page["members"]]
        query = page["next"] and query | {"after": page["next"]}

    assert "".join(keys) == expected


@pytest.mark.parametrize(
    ("path", "body", "code", "text"),
    [
        ("push", member("1", dedup_id="a"), 400, "`dedup_id`"),
        ("push", member("1", member=None), 400, "`member`"),
        ("push", member("1", batch="typo"), 409, "no batch `typo`"),
        ("batch/close", {"name": "typo"}, 409, "no batch `typo`"),
        ("batch/open", {"name": "c", "parent": "typo"}, 409, "no batch `typo`"),
        ("batch/open", {"name": "c", "final": [FINALS[0] | {"dedup_id": "a"}]}, 400, "`dedup_id`"),
        ("batch/open", {"name": "c", "final": FINALS[:1] * 17}, 400, "16"),
    ],
)
async def test_mistake_is_refused_and_stores_nothing(served, path, body, code, text):
    await served.ok("batch/open", {"name": "b"})

    status, error = await served.post(path, body)

    assert status == code and text.strip("`") in error["detail"]
    assert (await served.get("list"))[1]["queues"] == []


async def test_depth_is_limited(served):
    bodies = [
        {"name": str(depth), "parent": str(depth - 1) if depth else None} for depth in range(BATCH_DEPTH_MAX + 1)
    ]

    assert [(await served.post("batch/open", each))[0] for each in bodies] == [200] * BATCH_DEPTH_MAX + [400]


async def test_error_of_a_full_queue_names_its_waiting_messages(served):
    await served.ok("config", {"queue": "succeeded", "max_messages": 1})
    await served.ok("batch/open", {"name": "b", "final": FINALS})

    code, error = await served.post("push", {"queue": "succeeded", "payload": 1})

    assert code == 429 and "wait for their batch" in error["detail"]
