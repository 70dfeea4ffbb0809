"""Defines how a feature is declared.

A *way* does a feature's work through one interface. It gets a client and a `Case`. It returns the result of one call,
or it is a generator that yields each call and gets that call's result. So it serves blocking and async clients.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from inspect import isasyncgen, isawaitable, isgenerator
from secrets import token_hex
from string import ascii_letters
from typing import Any, NamedTuple


class Sizes(NamedTuple):
    """The other benchmarks use round numbers, so no code was tuned for these."""

    unit: str
    small: int
    large: int


BYTES = Sizes("bytes", 37, 190_000)
ITEMS = Sizes("items", 7, 730)
FEW_ITEMS = Sizes("items", 3, 47)
KEY_BYTES = Sizes("key bytes", 23, 230)


@dataclass
class Case:
    """The input of one run. Its names are unused."""

    size: int
    #: Calls an operation of the API, with keyword arguments. It prepares the run and reads its effect.
    ask: Callable[..., dict[str, Any]]
    name: str = field(default_factory=lambda: f"f{token_hex(5)}")
    #: The result of the feature's `prepare`.
    prepared: Any = None

    def __post_init__(self) -> None:
        count = min(self.size, ITEMS.large)
        self.key = self.name.ljust(min(self.size, KEY_BYTES.large), "k")
        self.text = (self.name * self.size)[: self.size]
        self.names = [f"{self.name}-{number:04}" for number in range(count)]
        self.values = {name: f"value of {name}" for name in self.names}

    @cached_property
    def document(self) -> list[dict[str, Any]]:
        """A JSON value of about `size` bytes."""
        return [{"id": number, "name": ascii_letters[:17]} for number in range(max(1, self.size // 37))]

    @cached_property
    def data(self) -> bytes:
        return b"\xff" + random.Random(self.size).randbytes(self.size - 1)


Way = Callable[[Any, Case], Any]


@dataclass(frozen=True)
class Feature:
    name: str
    sizes: Sizes
    #: Returns the right result.
    expected: Callable[[Case], Any]
    #: Runs before the timed work.
    prepare: Callable[[Case], Any] | None = None
    #: Reads the effect of the work. It then replaces the result of the way.
    effect: Callable[[Case], Any] | None = None
    #: True if the work changes nothing, so that all runs can share one case.
    is_read: bool = False
    #: The way for HTTP and the stream, the way for both Python clients, and those of the other interfaces.
    api: Way | None = None
    library: Way | None = None
    command: Way | None = None
    redis: Way | None = None
    sqs: Way | None = None
    celery: Way | None = None


async def result_of(work: Any) -> Any:
    """Completes what a way has returned. With a blocking client, this coroutine never suspends."""
    if not isgenerator(work):
        return await work if isawaitable(work) else work
    answer = None
    while True:
        try:
            call = work.send(answer)
        except StopIteration as stop:
            return stop.value
        answer = await call if isawaitable(call) else call


def following(events: Any) -> Any:
    return anext(events) if isasyncgen(events) else next(events)


def closed(events: Any) -> Any:
    return events.aclose() if isasyncgen(events) else events.close()


def paged(api: Any, operation: str, rows: str, *, after: str = "after", **body: Any) -> Any:
    """Reads all pages of a list. Use it with `yield from`."""
    found = []
    while True:
        page = yield api(operation, **body)
        found += page[rows]
        if page["next"] is None:
            return found
        body[after] = page["next"]


def size_of(case: Case) -> int:
    return case.size
