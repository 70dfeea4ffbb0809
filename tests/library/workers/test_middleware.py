"""Tests the middleware around jobs, OpenTelemetry's spans, and the recipes of the manual, against a real node."""

import asyncio
import json
import subprocess
import sys
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial, wraps
from pathlib import Path

import prometheus_client
import pytest
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

import mufakat
import mufakat.sync
from mufakat.opentelemetry import Tracing
from tests.helpers import code_blocks, eventually
from tests.library import interpreters
from tests.library.queue_tools import has_stats, simulated
from tests.library.scripted import STALE, concurrently, first_of, scripted
from tests.library.senders import both_clients, running

OPENTELEMETRY, SHOP, SENTRY, PROMETHEUS = code_blocks("guides/tracing.md", "python")
#: What a job raises, by its payload.
ERRORS = {
    "failed": lambda: KeyError("no customer"),
    "rejected": lambda: mufakat.Reject("no address"),
    "snoozed": lambda: mufakat.Snooze(600),
}
tenant = ContextVar("tenant", default="none")


def end_as(kind: str) -> None:
    if kind in ERRORS:
        raise ERRORS[kind]()


@pytest.fixture(params=["async", "thread"])
def as_job(request):
    """Turns a plain function into a worker function of this kind."""

    def as_async(function):
        @wraps(function)
        async def call(payload):
            return function(payload)

        return call

    return as_async if request.param == "async" else lambda function: function


# The hook


@both_clients
async def test_a_header_reaches_the_job_and_the_middleware_sees_each_outcome(connect, as_job, node, key):
    seen, outcomes = [], {}

    class Tenant(mufakat.Middleware):
        @contextmanager
        def around_send(self, send):
            send.headers["tenant"] = tenant.get()
            yield

        @contextmanager
        def around_job(self, message):
            tenant.set(message.headers["tenant"])
            with suppress(Exception):
                yield
            outcomes[message.payload] = message.outcome.kind

    def job(kind):
        seen.append(tenant.get())
        end_as(kind)

    async with running(client := connect(node, middleware=[Tenant()]), key, as_job(job)):
        tenant.set("acme")
        await client.queue(key).send_many(kinds := ["succeeded", *ERRORS])
        await eventually(lambda: has_stats(client.queue(key), acknowledged_total=1, dead=2, delayed=1))

    assert ["acme"] * 4 == seen
    assert dict(zip(kinds, kinds, strict=True)) == outcomes


@pytest.mark.parametrize("fault", ["start", "end"])
async def test_a_failing_middleware_changes_no_outcome(fault, as_job, node, key, caplog):
    class Failing(mufakat.Middleware):
        @contextmanager
        def around_job(self, message):
            assert fault != "start"
            try:
                yield
            finally:
                raise mufakat.Reject("by the middleware")

    async with running(client := mufakat.connect(node, middleware=[Failing()]), key, as_job(end_as)):
        await client.queue(key).send_many(["succeeded", "failed", "snoozed"])
        await eventually(lambda: has_stats(client.queue(key), acknowledged_total=1, dead=1, delayed=1))

    assert 3 == caplog.text.count(f"failed at its {fault}")


@simulated
async def test_a_middleware_sees_a_stopped_job_and_works_in_virtual_time(cluster, mk):
    outcomes = []

    class Recording(mufakat.Middleware):
        @contextmanager
        def around_job(self, message):
            try:
                yield
            finally:
                outcomes.append(message.outcome.kind)

    async with mufakat.connect(cluster.addresses, middleware=[Recording()]) as client:
        queue = client.queue("q", type=int)

        @queue.worker(timeout=60)
        async def work(number: int) -> None:
            await asyncio.sleep(number)

        await queue.send_many([10, 3_600])
        async with concurrently(client.run()):
            await asyncio.sleep(90)

    assert ["succeeded", "failed", "stopped"] == outcomes


# OpenTelemetry


class Spans:
    def __init__(self) -> None:
        self._exporter, self.provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.start = self.provider.get_tracer("test").start_as_current_span
        self.middleware = [Tracing(self.provider)]

    def named(self, name: str):
        return [each for each in self._exporter.get_finished_spans() if each.name == name]

    async def wait(self, name: str, count: int = 1):
        await eventually(lambda: len(self.named(name)) >= count)
        return self.named(name)


@pytest.fixture
def spans(caplog):
    yield Spans()
    assert [] == [each.message for each in caplog.get_records("call") if "middleware" in each.message]


@both_clients
async def test_one_trace_leads_from_the_sender_into_the_job(connect, as_job, spans, node, key):
    def job(payload):
        with spans.start("inside", attributes={"user": baggage.get_baggage("user")}):
            pass

    async with running(client := connect(node, middleware=spans.middleware), key, as_job(job)):
        token = context.attach(baggage.set_baggage("user", "ann"))
        with spans.start("request") as request:
            id = await client.queue(key).send(1, group="acme")
        context.detach(token)
        (process,) = await spans.wait(f"process {key}")

    (send,), (inside,) = spans.named(f"send {key}"), spans.named("inside")
    chain = [request.get_span_context(), send.context, process.context]
    assert [each.span_id for each in chain] == [each.parent.span_id for each in (send, process, inside)]
    assert {inside.context.trace_id} == {each.trace_id for each in chain}
    assert [send.context.span_id] == [each.context.span_id for each in process.links]
    assert (SpanKind.PRODUCER, SpanKind.CONSUMER, "ann") == (send.kind, process.kind, inside.attributes["user"])
    own = {"mufakat.delivery": 1, "mufakat.group": "acme", "mufakat.outcome": "succeeded"}
    for span, operation, more in ((send, "send", {}), (process, "process", own)):
        assert dict(span.attributes) == {
            "messaging.system": "mufakat",
            "messaging.system.name": "mufakat",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": key,
            "messaging.message.id": id,
            **more,
        }


async def test_only_a_failed_or_rejected_job_is_an_error(spans, node, key):
    async def job(kind):
        if kind == "slow":
            await asyncio.Event().wait()
        if kind == "own":
            await mufakat.current_message().reject()
        end_as(kind)

    async with running(client := mufakat.connect(node, middleware=spans.middleware), key, job, timeout=1):
        ids = await client.queue(key).send_many(["succeeded", "snoozed", "failed", "rejected", "slow", "own"])
        by_id = {each.attributes["messaging.message.id"]: each for each in await spans.wait(f"process {key}", 6)}

    assert [
        ("succeeded", StatusCode.UNSET, None, 0),
        ("snoozed", StatusCode.UNSET, None, 0),
        ("failed", StatusCode.ERROR, "KeyError", 1),
        ("rejected", StatusCode.ERROR, "mufakat.outcomes.Reject", 1),
        ("failed", StatusCode.ERROR, "TimeoutError", 1),
        ("rejected", StatusCode.ERROR, "_OTHER", 0),
    ] == [
        (one.attributes["mufakat.outcome"], one.status.status_code, one.attributes.get("error.type"), len(one.events))
        for one in map(by_id.get, ids)
    ]


@both_clients
async def test_a_send_that_is_repeated_in_another_trace_is_the_same_request(connect, spans, node, other, key):
    client = connect(node, middleware=spans.middleware)
    queue = client.queue(key)

    ids = [await queue.send(1, key=key) for _ in range(2)] + [await other.queue(key).send(1, key=key)]
    batches = [await client.send_all([queue.draft(2), queue.draft(3)], key=f"{key} 2") for _ in range(2)]
    await client.close()

    assert 1 == len(set(ids)) and batches[0] == batches[1]
    first, *_ = messages = await other.queue(key).take_many(10)
    assert [1, 2, 3] == [each.payload for each in messages]
    assert trace.format_span_id(spans.named(f"send {key}")[0].context.span_id) in first.headers["traceparent"]


@pytest.mark.parametrize("api", [mufakat, mufakat.sync], ids=["async", "sync"])
async def test_the_follow_up_messages_of_an_ack_continue_the_trace(api, spans, node, other, key):
    async def call(method, **options):
        return await (method(**options) if api is mufakat else asyncio.to_thread(method, **options))

    await other.queue(key).send(1)
    mk = api.connect(node, middleware=spans.middleware)
    message, then = await call(mk.queue(key).take), [mk.queue(key).draft(2)]

    with spans.start("step") as step:
        assert [True, True] == [await call(message.ack, then=then) for _ in range(2)]
    await call(mk.close)

    (send,), (follower,) = spans.named(f"send {key}"), await other.queue(key).take_many(10)
    assert (step.get_span_context().span_id, follower.id) == (
        send.parent.span_id,
        send.attributes["messaging.message.id"],
    )
    assert trace.format_span_id(send.context.span_id) in follower.headers["traceparent"]


async def test_a_batch_for_several_queues_and_a_refused_send_have_their_spans(spans, node, key):
    async with mufakat.connect(node, middleware=spans.middleware) as mk:
        await mk.send_all([mk.queue(key).draft(1), mk.queue(f"{key} 2").draft(2)])
        with pytest.raises(mufakat.Refused):
            await mk.queue(key).send(1, priority=10)

    (batch,), (refused,) = spans.named("send"), spans.named(f"send {key}")
    assert 2 == batch.attributes["messaging.batch.message_count"]
    assert not {"messaging.destination.name", "messaging.message.id"} & batch.attributes.keys()
    assert (StatusCode.ERROR, "mufakat.errors.Refused") == (
        refused.status.status_code,
        refused.attributes["error.type"],
    )


@pytest.mark.parametrize("api", [mufakat, mufakat.sync], ids=["async", "sync"])
@pytest.mark.parametrize("cause", ["finished elsewhere", "cancelled", "lost", "settled"])
async def test_unsent_follow_up_messages_have_an_error_span(cause, api, spans, node, other, key):
    async def call(method, *arguments, **options):
        return await (method if api is mufakat else partial(asyncio.to_thread, method))(*arguments, **options)

    await other.queue(key).send(1)
    mk, follow_ups = api.connect(node, middleware=spans.middleware), other.queue(f"{key} 2")
    message = await call(mk.queue(key).take)
    if cause == "cancelled":
        await other.queue(key).cancel(message.id)
    elif cause == "settled":
        await call(message.reject)
    else:
        await other.ask("queue.ack", {"msg_id": message.id})
    if cause == "lost":
        await call(message.extend, 30)

    assert not await call(message.ack, then=[follow_ups.draft(2)])
    await call(mk.close)

    (send,) = spans.named(f"send {key} 2")
    assert (StatusCode.ERROR, "mufakat.errors.Refused") == (send.status.status_code, send.attributes["error.type"])
    assert "messaging.message.id" not in send.attributes and await has_stats(follow_ups, ready=0)


async def test_a_cancelled_send_and_its_refused_repetition_have_error_spans(spans):
    async with (
        scripted(queue_ack=None) as (_, node),
        mufakat.connect(node.address, middleware=spans.middleware) as mk,
    ):
        message = await first_of(mk.queue("q").consume(), node, 1)
        async with concurrently(message.ack(then=[mk.queue("q").draft(2)])):
            await node.wait_asked("queue.ack")
        await (await node.wait_asked("queue.ack", 2)).answer(**STALE)

        errors = [each.attributes["error.type"] for each in await spans.wait("send q", 2)]

    assert ["asyncio.exceptions.CancelledError", "mufakat.errors.Refused"] == errors


@pytest.mark.parametrize("headers", [None, {"traceparent": 7, "baggage": [{}]}, {"traceparent": "nonsense"}])
async def test_a_message_without_a_trace_starts_its_own(headers, spans, node, other, key):
    with spans.start("program") as program:
        async with running(mufakat.connect(node, middleware=spans.middleware), key, end_as):
            await other.queue(key).send("succeeded", headers=headers)
            (process,) = await spans.wait(f"process {key}")

    assert process.parent is None
    assert [program.get_span_context().span_id] == [each.context.span_id for each in process.links]


async def test_headers_that_are_too_large_do_not_stop_a_send(node, other, key, caplog):
    class Large(mufakat.Middleware):
        @contextmanager
        def around_send(self, send):
            send.headers["large"] = "x" * (70_000 if len(send.queues) == 1 else 2_000)
            yield

    async with mufakat.connect(node, middleware=[Large()]) as mk:
        await mk.queue(key).send(1)
        await mk.queue(key).send_many(range(1_000))

    assert await has_stats(other.queue(key), ready=1_001)
    assert 2 == caplog.text.count("without the headers")


# The recipes


def client_of(recipe: str, node: str, names: dict | None = None) -> mufakat.Client:
    names = {} if names is None else names
    exec(recipe.replace("http://localhost:8001", node), names)
    return names["mk"]


async def test_tracing_works_without_an_sdk(node, key, caplog):
    async with running(mk := client_of(OPENTELEMETRY, node), key, end_as):
        await mk.queue(key).send("succeeded")
        await eventually(lambda: has_stats(mk.queue(key), acknowledged_total=1))

    assert [] == caplog.messages


@pytest.mark.long
def test_the_typed_worker_of_the_guide_continues_the_trace_of_its_sender(node, tmp_path):
    (tmp_path / "shop.py").write_text(SHOP.replace("http://localhost:8001", node))
    (session,) = code_blocks("guides/tracing.md", "console")
    shown = [line for line in session.splitlines(keepends=True) if not line.startswith("$ ")]
    command = ["python", "-u", Path(sys.executable).with_name("mufakat"), "worker", "shop:mk"]

    sent = interpreters.run(["python", "shop.py"], cwd=tmp_path, check=True).stdout
    with interpreters.popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as worker:
        try:
            printed = [worker.stdout.readline() for _ in shown[1:]]
        finally:
            worker.kill()

    assert "".join(shown).replace(shown[0].split()[-1], sent.split()[-1]) == "".join([sent, *printed])


async def test_the_prometheus_recipe_measures_each_outcome(node, key):
    names = {}
    async with running(mk := client_of(PROMETHEUS, node, names), key, end_as):
        await mk.queue(key).send_many(["succeeded", "succeeded", "failed"])
        await eventually(lambda: has_stats(mk.queue(key), acknowledged_total=2, dead=1))

    read = prometheus_client.REGISTRY.get_sample_value
    counts = [read("job_seconds_count", {"queue": key, "outcome": each}) for each in ("succeeded", "failed")]
    prometheus_client.REGISTRY.unregister(names["JOB_SECONDS"])
    assert [2, 1] == counts


#: Sentry patches the standard library, so it runs in a process of its own, with a transport that only prints.
WITH_SENTRY = """
import asyncio, json, sys

class Printing(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            crumbs = [each["message"] for each in event["breadcrumbs"]["values"] if each.get("category") == "own"]
            error = event["exception"]["values"][-1]["type"]
            print(json.dumps([event["contexts"]["trace"]["trace_id"], error, event["tags"], crumbs]))

name = sys.argv[1]
sentry_sdk.init("http://key@localhost/1", transport=Printing, auto_enabling_integrations=False, traces_sample_rate=1)
sentry_sdk.add_breadcrumb(message="the start", category="own")

def in_thread(kind):
    sentry_sdk.set_tag(kind, "yes")
    sentry_sdk.add_breadcrumb(message=kind, category="own")
    raise {"snoozed": mufakat.Snooze(600), "rejected": mufakat.Reject("")}.get(kind, KeyError(kind))

async def in_loop(kind):
    in_thread(kind)

async def main():
    queue = mk.queue(name)
    queue.worker(retry=mufakat.Backoff(max_attempts=1))(in_loop if sys.argv[2] == "async" else in_thread)
    await queue.send_many(["snoozed", "first", "rejected", "second"])
    with sentry_sdk.start_span(name="the program"):
        working = asyncio.create_task(mk.run())
    while (stats := await queue.stats())["dead"] + stats["delayed"] < 4:
        await asyncio.sleep(0.05)
    working.cancel()

asyncio.run(main())
"""


@pytest.mark.long
@pytest.mark.parametrize("kind", ["async", "thread"])
def test_the_sentry_recipe_reports_a_failed_job_once_with_its_own_trace_tags_and_breadcrumbs(kind, node, key):
    program = SENTRY.replace("http://localhost:8001", node) + WITH_SENTRY

    ended = subprocess.run([sys.executable, "-c", program, key, kind], capture_output=True, text=True, timeout=60)

    assert 0 == ended.returncode, ended.stderr
    events = sorted(map(json.loads, ended.stdout.splitlines()), key=lambda event: event[-1])
    assert [["KeyError", {"queue": key, job: "yes"}, [job]] for job in ("first", "second")] == [
        each[1:] for each in events
    ]
    assert 2 == len({each[0] for each in events})
