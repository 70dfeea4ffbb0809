"""Tests that the cluster accepts the retry of a waiting call under the idempotency key of the first attempt."""

from typing import Any

import pytest

from mufakat._connection.calls import WAIT_MAY_CHANGE
from mufakat_server.services.operations.catalogue import OPERATIONS
from tests.library.scripted import scripted

WAIT_SECONDS = 0.2
#: The field that names the lock, queue or value, for each operation that has a `wait`.
NAMED_BY = {
    "lock.acquire": "key",
    "lock.acquire_many": "locks",
    "queue.deq": "queue",
    "queue.pop": "queue",
    "cache.get": "key",
    "cache.read": "key",
}


def body_of(operation: str, name: str) -> dict[str, Any]:
    field = NAMED_BY[operation]
    owner = {"client_id": "owner"} if operation.startswith("lock.") else {}
    value = [{"key": f"{name}-1"}, {"key": f"{name}-2"}] if field == "locks" else name
    return {field: value, "wait": WAIT_SECONDS, **owner}


def test_each_operation_with_a_wait_is_tested():
    waiting = {each.name for each in OPERATIONS if "wait" in getattr(each.body, "__struct_fields__", ())}

    # These three store no response for an idempotency key.
    assert waiting - {"cache.renew", "queue.job", "queue.batch"} == set(NAMED_BY) >= WAIT_MAY_CHANGE


@pytest.mark.parametrize("operation", NAMED_BY)
async def test_a_node_accepts_the_retry_under_the_key_of_the_first_attempt(other, operation):
    """A scripted node records both attempts. They are then sent to a real node, which compares their fingerprints."""
    answers = iter([(504, {"reason": "outcome_unknown", "detail": "The leader was lost."}), {}])
    async with scripted(**{operation.replace(".", "_"): lambda _: next(answers)}) as (client, node):
        await client.ask(operation, body_of(operation, f"retried-{operation}"), wait=WAIT_SECONDS)
    first, retry = node.of(operation)
    if "queue" in first.body:
        await other.queue(first.body["queue"]).send("a message")

    await other.ask(operation, first.body, key=first.options["idempotency_key"])
    answer = await other.ask(operation, retry.body, key=retry.options["idempotency_key"])

    assert answer["replayed"]
    assert (retry.body["wait"] < WAIT_SECONDS) == (operation in WAIT_MAY_CHANGE)
