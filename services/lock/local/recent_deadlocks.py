"""Remembers recent deadlocks for the response of `lock.graph`.

The list is not replicated, and a restart clears it. A node that catches up from a snapshot misses some deadlocks.
"""

from collections import deque
from collections.abc import Iterable

from mufakat_server.common.settings.tokens import Prefixes
from mufakat_server.services.base.replicated.replica import Replica

from .. import answers
from ..replicated.deadlock_detection import DEADLOCK_TOPIC, Deadlock
from ..replicated.results import CycleRow

REMEMBERED_MAX = 100


class Deadlocks:
    """The last requests that were rejected as deadlocks while this node applied the log."""

    def __init__(self, node: Replica) -> None:
        self._last: deque[Deadlock] = deque(maxlen=REMEMBERED_MAX)
        node.subscribe(DEADLOCK_TOPIC, self._last.appendleft)

    def to_answer(self, now_ms: int, prefixes: Prefixes) -> list[answers.Deadlock]:
        """Returns the deadlocks whose key starts with one of `prefixes`, newest first. `now_ms` is cluster time."""
        return [
            answers.Deadlock(
                ago_s=max(0, now_ms - each.time_ms) / 1000,
                owner=each.owner,
                key=each.key,
                cycle=[answers.Step(**step) for step in visible_steps(each.cycle, prefixes)],
                cycle_length=each.cycle_length,
            )
            for each in self._last
            if each.key.startswith(prefixes)
        ]


def visible_steps(cycle: Iterable[CycleRow], prefixes: Prefixes) -> list[CycleRow]:
    """Returns the edges of a wait-for cycle that the client may see: their lock key starts with one of `prefixes`."""
    return [step for step in cycle if step["waits_for_key"].startswith(prefixes)]
