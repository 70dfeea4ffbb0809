"""Fires and lists the schedules of a test server, as its leader would at a chosen time."""

from typing import Any

from mufakat_server.services.queue.local.due_times import SharedTimes
from mufakat_server.services.queue.local.leader.schedules import RETRY_MS, due_firings, headers_of
from mufakat_server.services.queue.replicated.schedules.commands import Fire
from mufakat_server.services.queue.replicated.schedules.state import Schedules
from tests.services.queue.server import Queues

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000
#: Monday, 2026-12-21T07:30:00+01:00
NOW_MS = 1_797_834_600_000
HOURLY = {"name": "hourly", "queue": "jobs", "payload": 1, "cron": "0 * * * *"}


def said_of(schedules: Schedules, now_ms: int) -> Fire:
    """Returns the next `Fire` command of a leader that has just started."""
    firings = tuple(due_firings(schedules.due(now_ms), now_ms, now_ms, SharedTimes()))
    return Fire(firings, now_ms + RETRY_MS, headers_of(schedules.due(now_ms), firings))


def passed(served: Queues, after_ms: int) -> int:
    """Fires everything that is due `after_ms` after `NOW_MS` and returns the number of new messages."""
    inner = served.node.machine.inner
    before = inner.store.next_id
    while (command := said_of(inner.features.schedules, NOW_MS + after_ms)).firings:
        served.node.log.apply(command)
    return inner.store.next_id - before


async def shown(served: Queues, **query: Any) -> list[dict[str, Any]]:
    status, answer = await served.get("schedules", **query)
    assert status == 200, answer
    return answer["schedules"]
