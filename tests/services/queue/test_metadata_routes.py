"""Tests headers, labels and the `dead_letter_queue` setting in requests and responses."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from tests.services.queue.server import Queues, queues


@pytest_asyncio.fixture
async def served(over: Any) -> AsyncIterator[Queues]:
    async with queues(over) as served:
        yield served.upgrade()


async def test_headers_are_returned_with_the_message(served: Queues) -> None:
    """Covers every enqueue operation. A message without headers has no `headers` field in the response."""
    about = {"headers": {"trace": "4bf9", "n": [1, 2.50]}}
    await served.ok("enq", {"value": 1, **about})
    await served.ok("push", {"queue": "default", "payload": 2, **about})
    messages = [{"payload": 3, **about}, {"payload": 4}, {"payload": 5, "headers": {}}]
    await served.ok("enq_batch", {"messages": messages})
    _, peeked = await served.get("peek")
    taken = await served.ok("deq", {"max": 4})
    done = await served.ok("ack", {"msg_id": "1", "then": [{"payload": 6, **about}]})

    assert [each.get("headers") for each in peeked["messages"]] == [about["headers"]] * 3 + [None] * 2
    assert [each.get("headers") for each in taken["messages"]] == [about["headers"]] * 3 + [None]
    assert "headers" not in await served.ok("deq")
    last = await served.ok("deq")
    assert (last["msg_id"], last["headers"]) == (done["msg_ids"][0], about["headers"])


@pytest.mark.parametrize(
    ("body", "status", "what"),
    [
        ({"headers": ["a"]}, 400, "`headers`"),
        ({"headers": "a"}, 400, "`headers`"),
        ({"headers": {"a": "x" * 65_536}}, 413, "`headers` has 65544 bytes of JSON; at most 65536"),
    ],
)
async def test_headers_must_be_an_object_of_bounded_size(
    served: Queues, body: dict[str, Any], status: int, what: str
) -> None:
    answered, refused = await served.post("push", {"queue": "q", "payload": 1, **body})

    assert (answered, what in refused["detail"]) == (status, True), refused


async def test_config_sets_labels_and_the_dead_letter_queue(served: Queues) -> None:
    labels = {"team": "post", "old": "1"}
    await served.ok("config", {"queue": "mail", "dead_letter_queue": "failed", "labels": labels})
    await served.ok("config", {"queue": "mail", "labels": {"old": None}})
    await served.ok("push", {"queue": "mail", "payload": 1})
    got = await served.ok("deq", {"queue": "mail"})
    await served.ok("reject", {"msg_id": got["msg_id"], "reason": "no such address"})
    _, peeked = await served.get("peek", queue="failed")
    _, listed = await served.get("list")

    assert {each["queue"]: each["settings"]["labels"] for each in listed["queues"]} == {
        "mail": {"team": "post"},
        "failed": {},
    }
    assert [each["settings"]["dead_letter_queue"] for each in listed["queues"]] == [None, "failed"]
    assert (peeked["messages"][0]["source"], peeked["messages"][0]["failed"]["reason"]) == ("mail", "no such address")
    await served.ok("config", {"queue": "mail", "dead_letter_queue": ""})
    assert (await served.get("stats", queue="mail"))[1]["settings"]["dead_letter_queue"] is None


@pytest.mark.parametrize(
    ("body", "what"),
    [
        ({"dead_letter_queue": "mail"}, "`dead_letter_queue` must name another queue"),
        ({"dead_letter_queue": "a\n"}, "`dead_letter_queue` contains a control character"),
        ({"dead_letter_queue": " a"}, "`dead_letter_queue` begins or ends with a space"),
        ({"labels": {"": "x"}}, "`labels.` is empty"),
        ({"labels": {"a": 1}}, "`labels"),
        ({"labels": {"a": "1", "x" * 300: "x"}}, "x` has 300 bytes"),
    ],
)
async def test_invalid_setting_changes_nothing(served: Queues, body: dict[str, Any], what: str) -> None:
    status, refused = await served.post("config", {"queue": "mail", "paused": True, **body})

    assert (status, what in refused["detail"]) == (400, True), refused
    assert (await served.get("list"))[1]["queues"] == []


async def test_too_large_labels_are_rejected_with_a_hint(served: Queues) -> None:
    status, refused = await served.post("config", {"queue": "mail", "labels": {"a": "x" * 200_000}})

    assert (status, refused["reason"]) == (429, "quota")
    assert "take some away by null" in refused["detail"]
