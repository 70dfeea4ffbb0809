"""Applies committed entries to the state machine in log order, and passes the resulting events to local listeners.

No other module calls the state machine's `apply`. Every entry, even without a command, carries a timestamp from the
leader (cluster time). The state machine uses only that time, so a timeout fires at the same index on every node.
"""

from collections import deque
from collections.abc import Callable, Container
from math import inf
from typing import Any

from ..core.types import Entry, EntryKind, Index, SnapshotMeta, Term
from ..events import Topic
from ..hooks import Timing
from ..state_machine import ApplyContext, StateMachine

#: If applying an entry takes longer than this, it is reported as slow. Applying blocks the event loop, so a
#: leader sends no heartbeats meanwhile. Its followers elect another leader if that lasts for an election timeout.
SLOW_SECONDS = 0.05

#: The index, term and result of an applied entry. An entry without a command has the result None.
AppliedEntry = tuple[Index, Term, Any]


class Applier:
    def __init__(self, machine: StateMachine, timing: Timing, *, start: SnapshotMeta) -> None:
        self._machine = machine
        self._timing = timing
        self._listeners: dict[str, tuple[Callable[[Any], None], ...]] = {}
        #: Index and cluster time of the last applied entry.
        self.applied_index: Index = start.index
        self.applied_time_ms = start.time_ms
        #: Estimated CPU cost of the last entry: 1, plus 1 per event, plus any extra cost that the machine reports.
        self.last_work = 0
        #: Sums of that cost: `turn_work` in the current iteration of the Raft loop, `work` since the node started.
        self.turn_work = self.work = 0

    def apply(self, entries: deque[Entry], work_max: float = inf, asked: Container[Index] = ()) -> list[AppliedEntry]:
        """Pops and applies entries until `turn_work` reaches `work_max`. Returns the results of the entries whose
        index is in `asked`."""
        machine, listeners = self._machine, self._listeners
        stopwatch_s, observe_seconds = self._timing.stopwatch_s, self._timing.observe_apply_seconds
        applied: list[AppliedEntry] = []
        while entries and self.turn_work < work_max:
            entry = entries.popleft()
            index = entry.index
            assert index == self.applied_index + 1, "entries are applied in order, each once"
            context = ApplyContext(index, entry.time_ms)
            began_s = stopwatch_s()
            result = None
            if entry.kind is EntryKind.COMMAND:
                result = machine.apply(context, entry.data)
            else:
                machine.advance(context)
            self.last_work = 1 + len(context.events) + context.work
            self.turn_work += self.last_work
            self.work += self.last_work
            self.applied_index = index
            self.applied_time_ms = entry.time_ms
            for topic, body in context.events:
                for listener in listeners.get(topic, ()):
                    listener(body)
            seconds = stopwatch_s() - began_s
            observe_seconds(seconds)
            if seconds > SLOW_SECONDS:
                self._timing.on_slow_entry(entry, seconds)
            if index in asked:
                applied.append((index, entry.term, result))
        return applied

    def announce[Body](self, topic: Topic[Body], body: Body) -> None:
        for listener in self._listeners.get(topic, ()):
            listener(body)

    def restored(self, snapshot: SnapshotMeta) -> None:
        """Records that the state machine was replaced with this snapshot."""
        self.applied_index = snapshot.index
        self.applied_time_ms = snapshot.time_ms

    def subscribe[Body](self, topic: Topic[Body], callback: Callable[[Body], None]) -> Callable[[], None]:
        """Adds a listener and returns a function that removes it. Both changes take effect with the next event."""
        self._listeners[topic] = (*self._listeners.get(topic, ()), callback)

        def unsubscribe() -> None:
            listeners = list(self._listeners.get(topic, ()))
            if callback in listeners:
                listeners.remove(callback)
            if listeners:
                self._listeners[topic] = tuple(listeners)
            else:
                self._listeners.pop(topic, None)

        return unsubscribe
