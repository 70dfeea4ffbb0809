"""Checks what clients observe while nodes fail. Each checker appends its findings to a shared list.

All clients run in one event loop, so the order of the calls to a checker is the order in real time.
"""

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

#: Tolerance for late calls, because the clients share two processors with the nodes.
LATE_S = 2.0


class Verdict(NamedTuple):
    #: None if the run was too short for this check.
    passed: bool | None
    text: str


def listed(counts: Counter[str]) -> str:
    return ", ".join(f"{name} {count:,}" for name, count in sorted(counts.items())) or "none"


class Calls:
    """Every call ends in time, with a result or with an exception of the type `expected`."""

    def __init__(self, wrong: list[str], expected: type[Exception] | tuple[type[Exception], ...]) -> None:
        self._wrong = wrong
        self._expected = expected
        self.done: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()
        self.slowest_s = 0.0

    @contextmanager
    def watch(self, what: str, longest_s: float) -> Iterator[None]:
        """Counts the enclosed call, and suppresses its exception."""
        began = time.monotonic()
        try:
            yield
            self.done[what] += 1
        except self._expected as error:
            self.failed[f"{what}: {type(error).__name__}"] += 1
        except Exception as error:
            self._wrong.append(f"{what} raised {error!r}")
        took_s = time.monotonic() - began
        self.slowest_s = max(self.slowest_s, took_s)
        if took_s > longest_s + LATE_S:
            self._wrong.append(f"{what} took {took_s:.1f} s")


class Holds:
    """Exclusive holds do not overlap. A holder reports only while it knows that its lock has not expired."""

    def __init__(self, wrong: list[str]) -> None:
        self._wrong = wrong
        #: The token of the latest hold, by lock.
        self._tokens: Counter[str] = Counter()

    def begin(self, key: str, token: int) -> None:
        if token <= self._tokens[key]:
            self._wrong.append(f"{key} was granted with token {token} after token {self._tokens[key]}")
        self._tokens[key] = max(self._tokens[key], token)

    def work(self, key: str, token: int) -> None:
        if token < self._tokens[key]:
            self._wrong.append(f"token {token} still holds {key}, which was granted with token {self._tokens[key]}")


class Messages:
    """Every acknowledged message is consumed, and no other message appears. Messages are numbered from 0."""

    def __init__(self, wrong: list[str], queue: str) -> None:
        self._wrong = wrong
        self._queue = queue
        #: One byte for each message whose send has begun. It is 1 after the acknowledgement or the first delivery.
        self._is_sent = bytearray()
        self._is_consumed = bytearray()
        self.sent = self.consumed = self.repeated = 0

    @property
    def begun(self) -> int:
        return len(self._is_sent)

    @contextmanager
    def sending(self, count: int = 1) -> Iterator[range]:
        """Yields the numbers of new messages. Their outcome is unknown if the block raises."""
        numbers = range(self.begun, self.begun + count)
        self._is_sent += bytes(count)
        self._is_consumed += bytes(count)
        yield numbers
        self._is_sent[numbers.start : numbers.stop] = b"\1" * count
        self.sent += count

    def consume(self, number: int) -> None:
        if number not in range(self.begun):
            self._wrong.append(f"{self._queue} delivered message {number}, which was never sent")
        elif self._is_consumed[number]:
            self.repeated += 1
        else:
            self._is_consumed[number] = 1
            self.consumed += 1

    def finish(self) -> None:
        """Call this when the queue is empty."""
        lost = [number for number, is_sent in enumerate(self._is_sent) if is_sent > self._is_consumed[number]]
        if lost:
            self._wrong.append(f"{self._queue} lost {len(lost)} messages, first message {lost[0]}")

    def sentence(self) -> str:
        return f"{self._queue}: {self.sent:,} sent, {self.consumed:,} consumed, {self.repeated:,} delivered again"


class Counters:
    """A read includes each increment that was acknowledged before it, and no increment counts twice.

    A failed increment may or may not count, so it can hide a double increment of the same counter.
    """

    def __init__(self, wrong: list[str]) -> None:
        self._wrong = wrong
        self._begun: Counter[str] = Counter()
        #: The value that the reads and the acknowledged increments so far have proved.
        self._least: Counter[str] = Counter()
        self._acknowledged: Counter[str] = Counter()

    @contextmanager
    def incrementing(self, key: str) -> Iterator[None]:
        """The outcome of the increment is unknown if the block raises."""
        self._begun[key] += 1
        before = self._least[key]
        yield
        self._acknowledged[key] += 1
        self._least[key] = max(self._least[key], self._acknowledged[key], before + 1)

    def least(self, key: str) -> int:
        """Returns the lowest value that a read may return if it begins now."""
        return self._least[key]

    def read(self, key: str, value: int, least: int) -> None:
        if not least <= value <= self._begun[key]:
            self._wrong.append(f"{key} was read as {value}, which is not between {least} and {self._begun[key]}")
        else:
            self._least[key] = max(self._least[key], value)
