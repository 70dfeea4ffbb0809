"""Observes the product's `Driver` and its core on one node, and reports their actions to the invariant checks.

The product has no hooks for tests, so `attach` wraps methods of these objects. To find the changes of the log, a
shadow list holds the `Entry` objects of the last check. The lists are compared by identity from their ends, so the
cost is proportional to the changes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from mufakat_server.raft.core.errors import FollowerBehind
from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, Entry, Index, NodeId, Role
from mufakat_server.raft.node.driver import Driver
from tests.simulation.invariants.durable import Durable

if TYPE_CHECKING:
    from tests.simulation.invariants.group import Group


class Replica:
    """One member of a group, across its restarts. A subclass provides `runs` and `now_ms`."""

    #: True if the node is neither down nor frozen.
    runs: bool
    now_ms: Callable[[], int]

    def __init__(self, group: Group, id: NodeId, first_configuration: Configuration, disk: Durable) -> None:
        self.group = group
        self.id = id
        #: The bootstrap configuration. It is empty for a node that joins an existing group.
        self.first_configuration = first_configuration
        self.disk = disk
        #: Number of starts.
        self.boots = 0
        self.core: RaftCore | None = None

    @property
    def leads(self) -> bool:
        return self.core is not None and self.core.state.role is Role.LEADER

    def notify(self, hook: str, *arguments: Any) -> None:
        for call in getattr(self.group.observers, hook):
            call(self, *arguments)

    def attach(self, driver: Driver) -> None:
        """Starts observing a driver that has just recovered its state from `disk`."""
        self.boots += 1
        core = self.core = driver.core
        #: The role, term and commit index at the end of the previous turn.
        self.seen_role, self.seen_term, self._commit_index = core.state.role, core.state.term, core.log.commit_index
        self._base, self._shadow = core.log.compacted_index, []
        #: The highest commit index of any node at the start of each read, by the read's context.
        self._read_floors: dict[int, Index] = {}
        #: The start and end of each pause that the core was told of.
        self._pauses: list[tuple[int, int]] = []
        for owner, name in (
            (driver, "turn"),
            (driver, "dispatch"),
            (driver.applier, "apply"),
            (core, "receive"),
            (core, "propose"),
            (core, "read"),
            (core, "take_ready"),
            (core, "snapshot_taken"),
            (core, "paused"),
        ):
            setattr(owner, name, partial(getattr(self, f"_{name}"), getattr(owner, name)))
        self.notify("on_start")
        self._check_log()

    def on_durable(self, persist: Persist) -> None:
        """Reports a write that `disk` now has, before the core is notified."""
        self.notify("on_durable", persist)
        if persist.snapshot is not None:
            self.notify("on_snapshot", persist.snapshot)

    def awake_ms(self, since_ms: int) -> int:
        """Returns the elapsed time without pauses. The checks must not rely on the core's own computation."""
        paused_ms = sum(end_ms - max(start_ms, since_ms) for start_ms, end_ms in self._pauses if end_ms > since_ms)
        return self.core.now_ms - since_ms - paused_ms

    # Wrappers. Each receives the original method first.

    def _paused(self, paused, pause_ms, now_ms):
        self._pauses.append((now_ms - pause_ms, now_ms))
        paused(pause_ms, now_ms)

    def _dispatch(self, dispatch, message):
        self.notify("on_sent", message)
        dispatch(message)

    def _receive(self, receive, message, now_ms):
        self.notify("on_receive", message)
        receive(message, now_ms)

    def _apply(self, apply, entries: deque[Entry], work_max, asked):
        waiting = tuple(entries)
        answers = apply(entries, work_max, asked={entry.index for entry in waiting})
        for entry, (_, _, result) in zip(waiting, answers, strict=False):
            self.notify("on_applied", entry, result)
        return [answer for answer in answers if answer[0] in asked]

    def _propose(self, propose, commands, *arguments):
        self.notify("on_propose")
        before, size = self.core.uncommitted_bytes, sum(map(len, commands))
        try:
            index = propose(commands, *arguments)
        except FollowerBehind:
            self.notify("on_writer_slowed")
            raise
        if before and before + size > self.core.config.uncommitted_bytes_max:
            self.group.fail(f"{self.id} took {size} bytes with {before} uncommitted (known bug 35)")
        return index

    def _read(self, read, context, now_ms):
        self._read_floors[context] = self.group.truth.commit_index
        read(context, now_ms)

    def _take_ready(self, take_ready):
        ready = take_ready()
        for state in ready.read_states:
            self.notify("on_read_state", state, self._read_floors.pop(state.context, 0))
        return ready

    def _snapshot_taken(self, snapshot_taken, meta, retain_from):
        self.notify("on_snapshot", meta)
        snapshot_taken(meta, retain_from)

    def _turn(self, turn, *arguments):
        turn(*arguments)
        log, state = self.core.log, self.core.state
        self._check_log()
        if log.commit_index != self._commit_index:
            before, self._commit_index = self._commit_index, log.commit_index
            self.notify("on_commit", before, log.commit_index)
        if state.role is not self.seen_role or state.term != self.seen_term:
            role, term = self.seen_role, self.seen_term
            self.seen_role, self.seen_term = state.role, state.term
            self.notify("on_role", role, term)
        self.notify("on_state")

    def _check_log(self) -> None:
        entries, base, shadow = self.core.log._entries, self.core.log.compacted_index, self._shadow
        if base > self._base:
            del shadow[: base - self._base]
            self._base = base
        same = min(len(shadow), len(entries))
        while same and shadow[same - 1] is not entries[same - 1]:
            same -= 1
        replaced, fresh = len(shadow) - same, entries[same:]
        if fresh or replaced:
            shadow[same:] = fresh
            self.notify("on_log", base + same + 1, fresh, replaced)
