"""Tests that `trace_headers` reach the consumer, but do not identify a send."""

from datetime import UTC, datetime, timedelta

import pytest

from mufakat_server.services.queue.replicated.model.limits import HEADERS_BYTES_MAX

KEY = {"Idempotency-Key": "k"}
TOMORROW = (datetime.now(UTC) + timedelta(days=1)).isoformat()
#: The path and the body of each way to send one message.
SENDS = {
    "push": lambda new: ("push", new),
    "enq": lambda new: ("enq", {"value" if name == "payload" else name: value for name, value in new.items()}),
    "batch": lambda new: ("enq_batch", {"messages": [{"queue": "other", "payload": 0}, new]}),
    "then": lambda new: ("ack", {"msg_id": "1", "then": [new]}),
}


@pytest.mark.parametrize("request_of", SENDS.values(), ids=SENDS)
@pytest.mark.parametrize("more", [{}, {"headers": {"own": 1, "both": "own"}}, {"not_before": TOMORROW}])
async def test_a_retry_may_differ_only_in_its_trace_headers(not_upgraded, request_of, more):
    async def send(**changes):
        return await not_upgraded.post(*request_of({"queue": "q", "payload": 1, **more, **changes}), headers=KEY)

    await not_upgraded.ok("push", {"queue": "earlier", "payload": 0})
    await not_upgraded.delivery("earlier")

    _, first = await send(trace_headers={"traceparent": "1", "both": "trace"})

    assert await send(trace_headers={"traceparent": "2"}) == await send() == (200, first | {"replayed": True})
    assert [(await send(**other))[0] for other in ({"payload": 2}, {"headers": {"own": 2}})] == [422, 422]
    state = "delayed" if "not_before" in more else "ready"
    (stored,) = (await not_upgraded.get("peek", queue="q", state=state))[1]["messages"]
    assert stored["headers"] == {"traceparent": "1", "both": "trace", **more.get("headers", {})}


async def test_both_kinds_of_headers_share_the_size_limit(served):
    half = "x" * (HEADERS_BYTES_MAX // 2)

    status, error = await served.post("enq", {"value": 1, "headers": {"a": half}, "trace_headers": {"b": half}})

    assert status == 413 and "`headers` with `trace_headers`" in error["detail"]
