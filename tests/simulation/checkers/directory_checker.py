"""Compares the MESI states of all replicas with a model, and checks that no sharer lacks a released change.

The product adds a new sharer to its lines lazily. The model changes all lines at once (docs/internals/coherence.md).
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.cache.replicated.store import TRANSITION_TOPIC

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run


def _shared(holders: dict[str, str], sharers: Iterable[str]) -> dict[str, str]:
    nodes = sorted({*holders, *sharers})
    return dict.fromkeys(nodes, "S") if holders and len(nodes) > 1 else holders


class DirectoryChecker:
    def __init__(self, run: Run) -> None:
        self._run, self._world = run, run.world
        #: Key -> node -> state, and the sharers, after the latest entry.
        self.holders: dict[str, dict[str, str]] = {}
        self.sharers: tuple[str, ...] = ()
        #: Log index -> the sharers, and the number of lines by `(node, state)`.
        self._expected: dict[int, tuple[tuple[str, ...], Counter[tuple[str, str]]]] = {}
        #: By node, the entries that change what it reads as a sharer: its own lines, and missing keys.
        self._changes: dict[str, list[int]] = defaultdict(list)
        self._released_index = 0
        self._violation = ""

    def check(self) -> None:
        """Reports the first violation. Call this last, so that a failure shows what clients saw, if they saw it."""
        if self._violation:
            self._run.fail(self._violation)

    def _expect(self, what: str, index: int, found: object, expected: object) -> None:
        if found != expected and not self._violation:
            self._violation = f"{what}: {self._world.loop.process.name} has {found} at entry {index}, not {expected}"

    def on_applied(self, _: object, machine: Any, context: ApplyContext, *command: bytes) -> None:
        if not isinstance(machine.inner, CacheMachine):
            return
        store, index, node = machine.inner.store, context.index, self._world.loop.process.name
        if index not in self._expected:
            # An entry evicts and expires lines before its command changes the sharers.
            self._follow_lines(context)
            self._follow_sharers(store.sharers.nodes)
            states = Counter(each for holders in self.holders.values() for each in holders.items())
            self._expected[index] = self.sharers, states
        sharers, states = self._expected[index]
        self._expect("wrong sharers", index, store.sharers.nodes, sharers)
        counted = store.count_by_state(node)
        for state in "MES":
            self._expect(f"wrong metric of the lines in {state}", index, counted[state], states[node, state])

    def _follow_sharers(self, sharers: tuple[str, ...]) -> None:
        if entered := set(sharers) - set(self.sharers):
            self._world.count("sharing: entered")
            self.holders = {key: _shared(holders, entered) for key, holders in self.holders.items()}
        elif sharers != self.sharers:
            self._world.count("sharing: withdrawn")
        self.sharers = sharers

    def _follow_lines(self, context: ApplyContext) -> None:
        """Checks the transitions of an entry. Watch events are made from them."""
        index, written = context.index, {}
        for each in (each for topic, body in context.events if topic == TRANSITION_TOPIC for each in body):
            before, after = self.holders.pop(each.key, {}), dict(each.after.holders)
            self._expect("wrong holders before a change", index, dict(each.before.holders), before)
            if each.version_after:
                self.holders[each.key] = after
            if each.cause != "fill":
                written[each.key] = after
                # Even a sharer does not hold a line that was written with `keep_copy` false.
                for node in before if each.version_before else self._world.nodes:
                    self._changes[node].append(index)
        for key, after in written.items():
            expected = _shared(after, self.sharers)
            self._expect("wrong holders after a change", index, self.holders.get(key, {}), expected)

    def after_round(self, coherence: Coherence) -> None:
        """Checks a node whether or not a client reads there at this moment."""
        node = coherence._node
        self._released_index = max(self._released_index, node.released_index())
        if coherence.is_sharing and not self._violation:
            position = bisect_right(self._changes[node.id], node.applied_index())
            for index in self._changes[node.id][position : position + 1]:
                if index <= self._released_index and node.may_serve_locally():
                    self._violation = f"a sharer with a lease lacks a released change: {node.id}, entry {index}"
