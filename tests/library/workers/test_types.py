"""Tests the type of a worker's payload, and the functions and types that a registration refuses."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from decimal import Decimal
from functools import partial, wraps
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
import pydantic
import pytest

import mufakat
import mufakat.sync
from tests.library.queue_tools import working
from tests.library.scripted import concurrently, scripted

if TYPE_CHECKING:
    from fractions import Fraction


@dataclass
class Created:
    name: str


@dataclass
class Paid:
    cents: int


class Opened(msgspec.Struct, tag=True):
    door: int


class Closed(msgspec.Struct, tag=True):
    door: int


@pytest.fixture(params=[mufakat, mufakat.sync], ids=["async", "sync"])
def client(request, nowhere) -> Iterator[Any]:
    """A client that needs no node, because a registration sends nothing."""
    made = request.param.connect(nowhere)
    yield made
    if request.param is mufakat.sync:
        made.close()


def decorated(function):
    @wraps(function)
    def call(*args, **options):
        return function(*args, **options)

    return call


def async_decorated(function):
    async def call(payload):
        return function(payload)

    return call


def note(price: Decimal) -> None:
    SEEN.append(price)


async def note_async(price: Decimal, unknown: Fraction | None = None) -> Fraction | None:
    SEEN.append(price)


def note_second(first: str, price: Decimal) -> None:
    SEEN.append(price)


class Noting:
    def __init__(self, price: Decimal | None = None) -> None:
        SEEN.extend([price] if price else [])

    async def __call__(self, price: Decimal) -> None:
        SEEN.append(price)

    def method(self, price: Decimal) -> None:
        SEEN.append(price)


SEEN: list[Any] = []


@pytest.fixture
def seen() -> list[Any]:
    SEEN.clear()
    return SEEN


@pytest.mark.parametrize(
    "function",
    [note, note_async, partial(note_second, "a"), Noting, Noting(), Noting().method, decorated(note_async),
     decorated(partial(note_second, "a")), partial(decorated(note_second), "a"), partial(Noting())],
)  # fmt: skip
async def test_annotation_is_the_default_type(function, seen):
    async with working(function) as (_, node):
        await node.wait_asked("queue.ack")

    assert [Decimal] == [type(each) for each in seen]


@pytest.mark.parametrize(("kind", "expected"), [(Any, int), (float, float)])
async def test_given_type_replaces_the_annotation(kind, expected, seen):
    async with working(note, type=kind) as (_, node):
        await node.wait_asked("queue.ack")

    assert [expected] == [type(each) for each in seen]


async def test_function_keeps_its_annotation_under_the_decorators_of_two_queues(seen):
    async with scripted() as (client, node):
        outer = client.queue("q").worker(client.queue("other").worker(note_async))
        async with concurrently(outer.run()):
            await node.deliver("1.50")
            await node.wait_asked("queue.ack")

    assert [Decimal("1.50")] == seen


async def test_annotation_may_name_a_class_of_the_enclosing_function_that_the_worker_uses(seen):
    local = Decimal

    def work(price: local) -> None:
        seen.append(isinstance(price, local))

    async with working(work) as (_, node):
        await node.wait_asked("queue.ack")

    assert [True] == seen


@pytest.mark.parametrize("options", [{}, {"type": Paid}], ids=["annotation", "type"])
async def test_payload_that_does_not_match_fails_only_its_attempt(seen, options):
    def work(event: Paid) -> None:
        seen.append(event)

    async with working(work, **options) as (running, node):
        reason = (await node.wait_asked("queue.nack")).body["reason"]

        assert "does not match the type" in reason and "Paid" in reason
        assert not seen and not node.of("queue.reject") and not running.done()


def test_unresolved_annotation_is_refused_unless_a_type_is_given(client):
    def work(share: Fraction) -> None: ...

    with pytest.raises(TypeError, match=r"`share` in the worker work .*'Fraction'.*type=Any"):
        client.queue("q").worker(work)
    assert "work" == client.queue("q").worker(type=Any)(work).__name__


@pytest.mark.parametrize("kind", [Created | Paid, list[Created | Paid], str | Decimal, Path, Path | None, "Paid", 5])
def test_type_that_no_payload_can_have_is_refused_before_a_message_is_received(client, kind):
    def work(event): ...

    work.__annotations__ = {"event": kind if kind != "Paid" else mufakat.Message}
    queue = client.queue("q")

    def take() -> None:
        asyncio.run(queue.take(type=kind)) if isinstance(client, mufakat.Client) else queue.take(type=kind)

    for call in (
        partial(queue.worker, work),
        lambda: queue.worker(type=kind)(print),
        partial(queue.consume, type=kind),
        take,
    ):
        with pytest.raises(TypeError, match="type=Any"):
            call()


@pytest.mark.parametrize(
    ("kind", "payload", "expected"),
    [
        (Opened | Closed, {"type": "Closed", "door": 1}, Closed(1)),
        (pydantic.RootModel[Created | Paid], {"cents": 5}, pydantic.RootModel[Created | Paid](Paid(5))),
        (Paid | int | None, {"cents": 5}, Paid(5)),
        (Annotated[Decimal, []], "1.5", Decimal("1.5")),
        (Iterable[int], [1], [1]),
        (object, {"a": 1}, {"a": 1}),
    ],
)
async def test_unions_and_abstract_types_work(kind, payload, expected, seen):
    async with scripted() as (client, node):
        client.queue("q").worker(type=kind)(seen.append)
        async with concurrently(client.run()):
            await node.deliver(payload)
            await node.wait_asked("queue.ack")

    assert [expected] == seen


# Functions that a call does not run


def pages(page):
    yield page


async def async_pages(page):
    yield page


class Paging:
    def __call__(self, page):
        yield page

    async def method(self, page):
        yield page


@pytest.mark.parametrize(
    "function",
    [pages, async_pages, partial(pages), partial(async_pages), Paging(), partial(Paging()), Paging().method],
)
def test_generator_function_is_refused(client, function):
    with pytest.raises(TypeError, match="is a generator function"):
        client.queue("q").worker(function)


@pytest.mark.parametrize("hide", [decorated, async_decorated, lambda function: decorated(async_decorated(function))])
@pytest.mark.parametrize("function", [pages, async_pages])
async def test_generator_behind_a_decorator_fails_the_attempt(hide, function):
    async with working(hide(function)) as (_, node):
        assert "has returned a generator" in (await node.wait_asked("queue.nack")).body["reason"]
        assert not node.of("queue.ack")


async def test_decorator_may_run_a_generator(seen):
    async with working(wraps(pages)(lambda page: seen.extend(pages(page)))) as (_, node):
        await node.wait_asked("queue.ack")

    assert [1] == seen


async def test_coroutine_that_an_async_decorator_returns_runs_before_the_ack(seen):
    async with working(async_decorated(note_async)) as (_, node):
        await node.wait_asked("queue.ack")

        assert [1] == seen


# Several workers


def source(client, given):
    return client.queues(given) if isinstance(given, list) else client.queues(prefix=given)


@pytest.mark.parametrize(
    ("first", "second", "kind"),
    [(["a"], ["a"], Paid), (["a"], ["a"], Any), (["a", "b"], ["c", "b"], Paid), ("a", ["ab"], Paid),
     (["ab"], "a", Any), ("a", "ab", Paid), ("ab", "a", Paid)],
)  # fmt: skip
def test_workers_with_different_types_cannot_share_a_queue(client, first, second, kind):
    def on_created(event: Created) -> None: ...

    source(client, first).worker(on_created)

    with pytest.raises(TypeError, match=r"print takes .* on_created takes .*Created"):
        source(client, second).worker(type=kind)(print)
    assert 1 == len(getattr(client, "_client", client).workers)


@pytest.mark.parametrize(
    ("first", "second", "kind"),
    [(["a"], ["a"], Created), (["a"], ["ab"], Paid), ("ab", ["a"], Paid), ("a", "b", Paid), ("a", ["a.dead"], Any)],
)
def test_other_pairs_of_workers_are_accepted(client, first, second, kind):
    source(client, first).worker(type=Created)(print)
    source(client, second).worker(type=kind)(print)

    assert 2 == len(getattr(client, "_client", client).workers)


def test_a_timeout_reaches_the_worker_and_must_be_positive(client):
    assert 2 == client.queue("q").worker(timeout=2)(print)._handler.timeout
    with pytest.raises(ValueError, match="`timeout` is 0"):
        client.queue("q").worker(timeout=0)(print)
