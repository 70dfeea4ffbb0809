"""The administration of a `mufakat.sync.Queue`. A `progress` function runs in the thread of the client."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import mufakat

from .._arguments import several
from .._sweeps import Progress
from .._threads import Portal
from ..queue_admin import DeadLetter


class DeadLetters:
    """The dead letters of one queue; see `mufakat.DeadLetters`."""

    def __init__(self, portal: Portal, dead: mufakat.DeadLetters) -> None:
        self._portal = portal
        self._dead = dead

    def list(self, limit: int = 100, *, after: str = "", contains: str = "") -> list[DeadLetter]:
        """Returns dead letters, oldest first. `after` is an id to start after; `contains` filters by payload text."""
        return self._portal.run(self._dead.list(limit, after=after, contains=contains))

    def redrive(self, ids: Iterable[str] | None = None, *, progress: Progress | None = None) -> int:
        """Requeues the dead letters with these ids, or all of them, as if they were new. Returns their number."""
        chosen = None if ids is None else [*several(ids, "ids")]
        return self._portal.run(self._dead.redrive(chosen, progress=progress))


class Administering:
    """Mixin for `mufakat.sync.Queue`. The methods of `mufakat.Queue` describe the arguments."""

    _portal: Portal
    _queue: mufakat.Queue

    def configure(self, **settings: Any) -> None:
        """Changes the given settings of the queue. The names are the same as in the `settings` field of `stats`."""
        self._portal.run(self._queue.configure(**settings))

    def purge(self, state: str | None = None, *, progress: Progress | None = None) -> int:
        """Removes the messages in `state`, or all that are not in flight. Returns their number."""
        return self._portal.run(self._queue.purge(state, progress=progress))

    def delete(self, *, force: bool = False, progress: Progress | None = None) -> int:
        """Deletes the queue with its messages and settings. Returns the number of messages."""
        return self._portal.run(self._queue.delete(force=force, progress=progress))

    def stats(self) -> dict[str, Any]:
        """Returns the statistics of the queue: `ready`, `in_flight`, `delayed`, `dead` and more."""
        return self._portal.run(self._queue.stats())
