"""Applies committed entries to the machine, in order, and tells this node's listeners what came of them.

The only place that calls `apply`. Cluster time reaches the machine with every entry, also with those that carry
no command, so that what fell due happens at the same place of the log on every node.
"""

from collections import deque
from collections.abc import Callable, Container
from math import inf
from typing import Any

from mufakat_server.raft.core.types import Entry, EntryKind, Index, SnapshotMeta, Term
from mufakat_server.raft.state_machine import ApplyContext, StateMachine

#: An entry that takes longer is to be noticed. Four times as much may cost the node its leadership.
SLOW_SECONDS = 0.05

#: What the machine answered to the entry of that index and term; None where it has no command.
Answer = tuple[Index, Term, Any]


class Applier:
    """The machine, how far it is, and who listens."""

    def __init__(self, machine: StateMachine, *, start: SnapshotMeta) -> None:
        self._machine = machine
        self._listeners: dict[str, tuple[Callable[[Any], None], ...]] = {}
        #: Index and cluster time of the last applied entry.
        self.applied_index: Index = start.index
        self.applied_time_ms = start.time_ms
        #: What the last entry cost: one, its events, and what its machine counted besides (`ApplyContext.spend`).
        self.last_work = 0
        #: The same of all entries of this turn, and since the start.
        self.turn_work = self.work = 0
        #: Seconds of a clock that is read before and after each entry.
        self.stopwatch_s: Callable[[], float] = float
        #: Told how many seconds each entry took.
        self.observe_seconds: Callable[[float], object] = float
        #: Told of an entry that took longer than `SLOW_SECONDS`, and how long.
        self.on_slow: Callable[[Entry, float], None] = lambda entry, seconds: None

    def apply(self, entries: deque[Entry], work_max: float = inf, asked: Container[Index] = ()) -> list[Answer]:
        """Take entries from the front and apply them, until the turn has done so much work. Returns the answers to
        those whose indexes are `asked` for."""
        machine, listeners = self._machine, self._listeners
        stopwatch_s, observe_seconds = self.stopwatch_s, self.observe_seconds
        answers: list[Answer] = []
        while entries and self.turn_work < work_max:
            entry = entries.popleft()
            index = entry.index
            assert index == self.applied_index + 1, "entries are applied in order, each once"
            context = ApplyContext(index, entry.time_ms)
            began_s = stopwatch_s()
            answer = None
            if entry.kind is EntryKind.COMMAND:
                answer = machine.apply(context, entry.data)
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
                self.on_slow(entry, seconds)
            if index in asked:
                answers.append((index, entry.term, answer))
        return answers

    def announce(self, topic: str, body: Any) -> None:
        """Tell the listeners of `topic`."""
        for listener in self._listeners.get(topic, ()):
            listener(body)

    def restored(self, snapshot: SnapshotMeta) -> None:
        """The machine's state was replaced by this snapshot."""
        self.applied_index = snapshot.index
        self.applied_time_ms = snapshot.time_ms

    def subscribe(self, topic: str, callback: Callable[[Any], None]) -> Callable[[], None]:
        """Those who listen change as a whole: an event reaches all who listened when it came."""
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
