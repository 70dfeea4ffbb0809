"""Tests the search of `queue.peek`, and the sources of a dead-letter queue."""

import pytest


async def fail(served, queue, payload, reason=None):
    await served.ok("push", {"queue": queue, "payload": payload})
    delivery = await served.delivery(queue)
    await served.ok("reject", delivery | {"reason": reason})
    return delivery["msg_id"]


async def payloads(served, **query):
    """Follows the cursor through all pages."""
    shown, after = [], ""
    while after is not None:
        _, page = await served.get("peek", limit=1, after=after, **query)
        shown, after = shown + [each["payload"] for each in page["messages"]], page["next"]
    return shown


async def test_a_search_finds_an_id_a_payload_and_a_reason_once_each(served):
    await served.ok("enq_batch", {"queue": "other", "messages": [{"payload": "x"}] * 76})
    await fail(served, "q", "first")
    await fail(served, "q", "order 81")
    await fail(served, "q", "late", "status 818")
    await fail(served, "q", "other", "timeout")
    wanted = await fail(served, "q", "wanted 81")

    assert wanted == "81"
    assert await payloads(served, queue="q", state="dead", search="81") == ["wanted 81", "order 81", "late"]
    assert await payloads(served, queue="q", state="dead", search="77") == ["first"]
    assert await payloads(served, queue="q", state="dead", contains="81") == ["order 81", "wanted 81"]
    assert await payloads(served, queue="q", state="ready", search="81") == []
    assert await payloads(served, queue="q", state="ready", search="5") == []
    assert (await served.get("peek", search="a", contains="a"))[0] == 400


@pytest.mark.parametrize(("named", "found"), [({}, [1]), ({"queue": "b"}, [1]), ({"queue": "a"}, [])])
async def test_an_id_is_found_only_in_the_named_queue(served, named, found):
    sent = await served.ok("push", {"queue": "b", "payload": 1})

    assert await payloads(served, msg_id=sent["msg_id"], **named) == found


async def test_a_shared_dead_letter_queue_is_listed_and_moved_by_source(served):
    for queue, payload in (("a", 1), ("b", 2), ("b", 3)):
        await served.ok("config", {"queue": queue, "dead_letter_queue": "letters"})
        await fail(served, queue, payload)

    _, listed = await served.get("sources", queue="letters", limit=1)
    begun = await served.ok("move", {"queue": "letters", "source": "b", "as_of": listed["mark"]})

    assert (listed["sources"], listed["source_count"]) == ([{"source": "b", "count": 2}], 2)
    assert await payloads(served, queue="letters", source="a") == [1]
    assert (begun["count"], (await served.get("moves", queue="letters"))[1]["moves"][0]["source"]) == (2, "b")
    assert (await served.get("sources", queue="a"))[1]["sources"] == []
