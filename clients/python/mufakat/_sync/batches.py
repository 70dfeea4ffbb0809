"""The batches of `mufakat.sync`."""

from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from types import TracebackType
from typing import Any, overload

import mufakat

from .. import batches
from .._runtime.threads import Portal
from .._values.arguments import several_payloads
from ..batches import BatchStatus, Member, MemberFilter, When
from .jobs import Job
from .queues import Queue


class Batch:
    """A group of jobs; see `mufakat.Batch`."""

    def __init__(self, portal: Portal, batch: mufakat.Batch) -> None:
        self.name: str = batch.name
        self.is_new: bool = batch.is_new
        self._portal = portal
        self._batch = batch

    def __repr__(self) -> str:
        return repr(self._batch)

    def send[Payload](
        self,
        queue: Queue[Payload],
        payload: Payload,
        *,
        member: str | None = None,
        delay: float = 0.0,
        at: datetime | None = None,
        priority: int = 0,
        ttl: float | None = None,
        group: str | None = None,
        headers: Mapping[str, Any] | None = None,
        keep: float | None = None,
    ) -> None:
        """Adds a member; see `mufakat.Batch.send`."""
        sending = self._batch.send(
            _inner(queue),
            payload,
            member=member,
            delay=delay,
            at=at,
            priority=priority,
            ttl=ttl,
            group=group,
            headers=headers,
            keep=keep,
        )
        self._portal.run(sending)

    def send_many[Payload](
        self,
        queue: Queue[Payload],
        payloads: Iterable[Payload],
        *,
        delay: float = 0.0,
        at: datetime | None = None,
        priority: int = 0,
        ttl: float | None = None,
        group: str | None = None,
        headers: Mapping[str, Any] | None = None,
        keep: float | None = None,
    ) -> None:
        """Like `send` for each payload, in order."""
        # Consume the iterable in this thread, because a slow generator would block the event loop.
        made = [*several_payloads(payloads)]
        sending = self._batch.send_many(
            _inner(queue),
            made,
            delay=delay,
            at=at,
            priority=priority,
            ttl=ttl,
            group=group,
            headers=headers,
            keep=keep,
        )
        self._portal.run(sending)

    def status(self) -> BatchStatus:
        """Returns the current state and counts."""
        return self._portal.run(self._batch.status())

    def wait(self, *, timeout: float | None = None) -> BatchStatus:
        """Waits until the batch has succeeded, has failed or is cancelled."""
        return self._portal.run(self._batch.wait(timeout=timeout))

    def cancel(self) -> None:
        """Cancels the members, child batches and final jobs, and refuses new members."""
        self._portal.run(self._batch.cancel())

    def finals(self, when: When | None = None) -> list[Job]:
        """Returns the final jobs, in the order `then`, `on_failure`, `on_end`."""
        return [Job(self._portal, each) for each in self._portal.run(self._batch.finals(when))]

    def members(self, *, only: MemberFilter | None = None) -> Iterator[Member]:
        """Yields the members in the order of their sends."""
        return self._portal.each(self._batch.members(only=only))

    @overload
    def results(self) -> Iterator[Any]: ...

    @overload
    def results[Result](self, *, type: type[Result]) -> Iterator[Result]: ...

    def results(self, *, type: Any = Any) -> Iterator[Any]:
        """Yields the result of each member in the order of their sends; see `mufakat.Batch.results`."""
        return self._portal.each(self._batch.results(type=type))


def _inner(queue: Any) -> Any:
    """The asyncio class reports a wrong argument."""
    return queue._queue if isinstance(queue, Queue) else queue


class BatchBlock:
    """Opens a batch at the start of a `with`, and closes it at the end; see `mufakat.Client.batch`."""

    def __init__(self, portal: Portal, block: batches.BatchBlock) -> None:
        self._portal = portal
        self._block = block

    def __enter__(self) -> Batch:
        return Batch(self._portal, self._portal.run(self._block.__aenter__()))

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._portal.run(self._block.__aexit__(kind, error, trace))
