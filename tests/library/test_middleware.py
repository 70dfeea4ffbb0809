"""Tests the middleware around sends. `workers/test_middleware.py` has the jobs."""

import logging
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar

import pytest

import mufakat
from mufakat._client import hooks
from mufakat.middleware import Middleware
from tests.library.scripted import ScriptedNode
from tests.library.senders import both_clients

pytestmark = both_clients

FORBIDDEN = (403, {"reason": "forbidden", "detail": "Not this queue."})
tenant = ContextVar("tenant", default="none")


def batch(asked):
    return {"msg_ids": [str(number) for number, _ in enumerate(asked.body["messages"], 1)]}


class Recording(Middleware):
    def __init__(self, events, name="a", **headers):
        self.events, self.name, self.headers = events, name, headers

    @contextmanager
    def around_send(self, send):
        self.events.append((self.name, send.queues))
        send.headers.update(self.headers)
        try:
            yield
        except Exception as error:
            self.events.append((self.name, type(error), send.ids))
            raise
        self.events.append((self.name, send.ids))


@pytest.fixture
def scripted(connect):
    @asynccontextmanager
    async def start(*middleware, **script):
        node = ScriptedNode(queue_enq_batch=batch, **script)
        async with AsyncExitStack() as stack:
            await node.start()
            stack.push_async_callback(node.close)
            client = connect(node.address, middleware=middleware)
            stack.push_async_callback(client.close)
            yield client, node

    return start


async def test_the_first_middleware_is_outermost_and_each_adds_headers(scripted):
    events = []
    async with scripted(Recording(events, "a", x=1), Recording(events, "b", y=2)) as (client, node):
        assert "1" == await client.queue("q").send(7, headers={"own": 0})

    assert [("a", ("q",)), ("b", ("q",)), ("b", ["1"]), ("a", ["1"])] == events
    expected = {"queue": "q", "payload": 7, "headers": {"own": 0}, "trace_headers": {"x": 1, "y": 2}}
    assert [expected] == [each.body for each in node.of("queue.push")]


async def test_each_batch_is_one_send_in_the_context_of_the_caller(scripted):
    class Tenant(Middleware):
        @contextmanager
        def around_send(self, send):
            send.headers["tenant"] = tenant.get()
            yield

    events = []
    async with scripted(Tenant(), Recording(events)) as (client, node):
        tenant.set("acme")
        await client.queue("q").send_many(range(1_001))

    assert [1_000, 1_000, 1, 1] == [len(each[1]) for each in events]
    sent = [each for messages in node.values_of("queue.enq_batch", "messages") for each in messages]
    assert [{"payload": number, "trace_headers": {"tenant": "acme"}} for number in range(1_001)] == sent


async def test_a_middleware_sees_the_error_of_a_send_and_cannot_hide_it(scripted):
    class Hiding(Middleware):
        def around_send(self, send):
            return suppress(Exception)

    events = []
    async with scripted(Recording(events, x=1), Hiding(), queue_push=FORBIDDEN) as (client, node):
        with pytest.raises(mufakat.Refused, match="Not this queue"):
            await client.queue("q").send(1)

    assert ("a", mufakat.Refused, []) == events[-1]
    assert 1 == len(node.of("queue.push"))


@pytest.mark.parametrize("fault", ["call", "start", "end", "no manager", "no yield", "name", "value", "bytes"])
async def test_a_failing_middleware_is_logged_and_changes_nothing(scripted, fault, caplog):
    headers = {"name": {1: 1}, "value": {"x": object()}, "bytes": {"x": b""}}.get(fault, {})

    @contextmanager
    def around(send):
        assert fault != "start"
        send.headers.update(headers)
        if fault != "no yield":
            yield
        assert fault != "end"

    class Failing(Middleware):
        def around_send(self, send):
            assert fault != "call"
            return None if fault == "no manager" else around(send)

    events = []
    async with scripted(Recording(events, "a", a=1), Failing(), Recording(events, "b", b=2)) as (client, node):
        assert "1" == await client.queue("q").send(7)

    assert [{"a": 1, "b": 2}] == node.values_of("queue.push", "trace_headers")
    assert [("b", ["1"]), ("a", ["1"])] == events[2:]
    assert [logging.ERROR] == [each.levelno for each in caplog.records if each.name == "mufakat"]


@pytest.mark.parametrize(("status", "reason"), [(400, "bad_request"), (413, "too_large")])
async def test_refused_headers_are_left_out_under_the_same_key(scripted, status, reason, caplog):
    def push(asked):
        return (status, {"reason": reason, "detail": "No."}) if "trace_headers" in asked.body else {"msg_id": "5"}

    async with scripted(Recording([], x=1), queue_push=push) as (client, node):
        assert "5" == await client.queue("q").send(7)

    first, second = node.of("queue.push")
    assert {"queue": "q", "payload": 7} == second.body
    assert first.options["idempotency_key"] == second.options["idempotency_key"]
    assert "without the headers" in caplog.text


async def test_a_client_without_middleware_runs_none_of_its_code(scripted, monkeypatch):
    for name in ("Send", "_entered"):
        monkeypatch.setattr(hooks, name, None)

    async with scripted() as (client, node):
        await client.queue("q").send(1)
        await client.queue("q").send_many([1])

    assert [{"queue": "q", "payload": 1}] == [each.body for each in node.of("queue.push")]
    assert hooks.around((), 1) is hooks.around((), 2)


class Undecorated(Middleware):
    def around_job(self, message):
        yield


class Async(Middleware):
    @asynccontextmanager
    async def around_send(self, send):
        yield


@pytest.mark.parametrize(
    ("middleware", "advice"),
    [
        (Middleware(), "must be a list"),
        ([Middleware], "instances"),
        ([print], "instances"),
        ([Undecorated()], "contextmanager"),
        ([Async()], "without `async`"),
    ],
)
def test_a_middleware_that_cannot_work_is_refused_at_once(connect, nowhere, middleware, advice):
    with pytest.raises(TypeError, match=advice):
        connect(nowhere, middleware=middleware)
