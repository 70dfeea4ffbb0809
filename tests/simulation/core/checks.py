"""Invariants that only the core simulation can check, because it knows the state machine and the true time."""

from typing import Any

from mufakat_server.raft.core.types import Entry, Index, Term
from tests.simulation.invariants.observer import Observer
from tests.simulation.invariants.replica import Replica


class SameResults(Observer):
    """All nodes compute the same result for an entry, and a repeated command gets the result of its first entry."""

    section = "paper 5.4.3 and 8"

    def __init__(self, group) -> None:
        super().__init__(group)
        self._by_index: dict[Index, Any] = {}

    def on_applied(self, node: Replica, entry: Entry, result: Any) -> None:
        if self._by_index.setdefault(entry.index, result) != result:
            self.fail(f"{node.id} computed {result} at {entry.index}, others {self._by_index[entry.index]}")
        if result is not None and self.group.results.setdefault(entry.data, result) != result:
            self.fail(f"a retry at {entry.index} got {result}, not {self.group.results[entry.data]}")


class ClusterTimeNeverEarly(Observer):
    """Cluster time between two entries never advances more than real time, so no TTL expires early.

    Real time is measured with the fastest clock that the plan allows. Each leader between the two entries may round
    up by one millisecond.
    """

    section = "design: time"

    def __init__(self, group) -> None:
        super().__init__(group)
        #: By (index, term): the smallest lead of cluster time over real time among this entry and all earlier
        #: entries, in microseconds. Log Matching makes this value the same in all logs.
        self._ahead_us: dict[tuple[Index, Term], int] = {}

    def on_log(self, node: Replica, first: Index, entries: list[Entry], replaced: int) -> None:
        world, log = self.group, node.core.log
        real_us = world.now_us * (1000 + world.plan.clock_spread_permille) // 1000
        before = log.term_at(first - 1)
        if before is None:
            before = log.snapshot.term
        least_us = self._ahead_us.get((first - 1, before), 1 << 62)
        for entry in entries:
            key = (entry.index, entry.term)
            known_us = self._ahead_us.get(key)
            if known_us is not None:
                least_us = known_us
                continue
            ahead_us = entry.time_ms * 1000 - real_us
            if ahead_us > least_us + 1000 * entry.term:
                self.fail(
                    f"{node.id} stamps entry {entry.index} of term {entry.term} with {entry.time_ms} ms, "
                    f"{(ahead_us - least_us) // 1000} ms more than passed since an entry before it"
                )
            if node.leads and entry.term == node.core.state.term:
                # Only the leader's copy is observed at the moment of stamping. Other copies may be observed later.
                least_us = min(least_us, ahead_us)
            self._ahead_us[key] = least_us
