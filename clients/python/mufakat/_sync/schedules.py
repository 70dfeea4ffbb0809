"""The methods of `mufakat.sync.Queue` that manage recurring messages."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from .._threads import Portal
from ..queues import Queue
from ..schedules import Missed, Schedule


class Scheduling:
    """Mixin for `mufakat.sync.Queue`. See `mufakat.Queue` for the meaning of the arguments."""

    _portal: Portal
    _queue: Queue

    def schedule(
        self,
        name: str,
        *,
        payload: Any,
        cron: str | None = None,
        zone: str = "UTC",
        every: float | None = None,
        missed: Missed = "last",
        delay: float = 0.0,
        priority: int = 0,
        ttl: float | None = None,
        group: str | None = None,
        dedup_id: str | None = None,
    ) -> datetime:
        """Schedules a recurring message, which continues after this program exits. Returns the first due time."""
        scheduling = self._queue.schedule(
            name, payload=payload, cron=cron, zone=zone, every=every, missed=missed, delay=delay, priority=priority,
            ttl=ttl, group=group, dedup_id=dedup_id,
        )  # fmt: skip
        return self._portal.run(scheduling)

    def unschedule(self, name: str) -> bool:
        """Deletes a schedule, even if it belongs to another queue. Returns False if the schedule does not exist."""
        return self._portal.run(self._queue.unschedule(name))

    def schedules(self) -> list[Schedule]:
        """Returns the schedules of this queue, sorted by name."""
        return self._portal.run(self._queue.schedules())
