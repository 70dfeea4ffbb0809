"""Implements the lock state machine with the rules of the old release `fc3f489`, which are called log version 0.

A *hold* is a lock that was granted to an owner. A *waiter* is an entry in the wait list of a lock. The differences
from the current rules are:

- Each request is a separate waiter, even if its owner already waits for the key. When one request is granted, the
  owner's other requests for that key in the same or a weaker mode are granted, too.
- If a request is cancelled after its grant, the hold ends, unless the owner has requested the lock again.
- One log entry removes all expired holds and waiters, however many there are.
"""

from collections.abc import Iterator
from sys import maxsize
from typing import Any

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import Command, CommandResult
from mufakat_server.services.lock.replicated.commands import Acquire, CancelWait, DropWaiters
from mufakat_server.services.lock.replicated.deadlock_detection import Search
from mufakat_server.services.lock.replicated.machine import LockMachine
from mufakat_server.services.lock.replicated.outcomes import OUTCOME_TOPIC, WaitOutcome, cancelled, granted, waiting
from mufakat_server.services.lock.replicated.records import Hold, Listener, Lock, Waiter
from mufakat_server.services.lock.replicated.results import (
    AcquireResult,
    CancelWaitResult,
    DropWaitersResult,
    StoredResult,
)
from mufakat_server.services.lock.replicated.retries import with_later_fields
from mufakat_server.services.lock.replicated.state import LockState
from mufakat_server.services.lock.replicated.tables import LockTables
from mufakat_server.services.lock.replicated.wait_lists import hold_of, notify_timeout, refresh, serve
from mufakat_server.services.lock.replicated.waiters import new_waiter, refuse_deadlock

from .conversion import Conversion

#: The snapshot format of `fc3f489`: its version, the number of fields per hold, and the number of fields per waiter.
SNAPSHOT_VERSION, HOLD_FIELDS, WAITER_FIELDS = 1, 7, 9

MACHINE = Conversion(replaced=("_handlers", "_on_changed", "_tables", "limits", "state"))
STATE = Conversion(replaced=("limit", "limits", "tables"))
#: `hand_over` adds the waiters again, because the current rules merge the requests of one owner.
TABLES = Conversion(
    moved=(
        "_expiries",
        "_held",
        "_keys",
        "_last_token",
        "bytes",
        "hold_count",
        "holds",
        "locks",
        "quiet_until_ms",
        "time_ms",
    ),
    replaced=("_deadlines", "boots", "contended", "waiters", "waits"),
    unused=("changed", "done", "periods", "to_advance", "unmoved", "watched"),
)


class Version0Tables(LockTables):
    """Lock tables in which an owner can have several waiters for one key."""

    __slots__ = ()

    def name_of(self, waiter: Waiter) -> str:
        return waiter.id

    def waiter_of(self, key: str, owner: str) -> Waiter | None:
        """Returns the owner's first waiter for the key, or None."""
        return next((waiter for waiter in self.waits.get(owner, {}).values() if waiter.key == key), None)

    def snapshot(self, version: int = 0) -> Iterator[list[Any]]:
        return map(_in_version0_format, super().snapshot())

    def restore_waiter(self, waiter: Waiter) -> None:
        self.add_waiter(waiter)


def _in_version0_format(record: list[Any]) -> list[Any]:
    table, *fields = record
    if table == "lock":
        return [table, SNAPSHOT_VERSION, fields[1]]
    return [table, *fields[: HOLD_FIELDS if table == "hold" else WAITER_FIELDS]]


class Version0LockState(LockState):
    def __init__(self) -> None:
        super().__init__()
        self.tables = Version0Tables()
        # Disable `bytes_max`, which `fc3f489` lacks. Copying the limits is safe: they never change in version 0.
        self.limit = {**self.limit, "bytes_max": maxsize}
        #: Maps a waiter id to the ids of its retries with the same `Idempotency-Key`, which get the same result.
        #: This map is not replicated state. Only the node to which the client is connected needs it.
        self.again: dict[str, list[str]] = {}

    def grant(self, context: ApplyContext, waiter: Waiter) -> None:
        super().grant(context, waiter)
        hold = self.tables.locks[waiter.key].hold_of(waiter.owner)
        assert hold is not None, "version 0 has no periods, so a grant never fails"
        # Also grant the owner's other requests for this key. They are retries after a lost response.
        for again in list(self.tables.waits.get(waiter.owner, {}).values()):
            if again.key == waiter.key and (hold.exclusive or not again.exclusive):
                self.tables.remove_waiter(again)
                hold = refresh(self.tables, context, hold, again.ttl_ms)
                self.notify(context, again, again.listeners, granted(hold))

    def notify(
        self, context: ApplyContext, waiter: Waiter, listeners: tuple[Listener, ...], result: AcquireResult
    ) -> None:
        """Emits the result for the waiter's request and for the retries of that request."""
        for id in (waiter.id, *self.again.pop(waiter.id, ())):
            context.events.append((OUTCOME_TOPIC, WaitOutcome(id, waiter.key, waiter.owner, result)))
        context.decided.append((waiter.id, result))


class Version0LockMachine(LockMachine):
    state: Version0LockState

    def __init__(self) -> None:
        super().__init__(Version0LockState())

    def _sweep(self, context: ApplyContext, *, has_command: bool) -> None:
        tables = self._tables
        moved: dict[str, Lock] = {}
        timeouts: list[Waiter] = []
        # Remove expired waiters before expired holds, so that no waiter gets a lock after its deadline.
        while (waiter := tables.first_late()) is not None:
            timeouts.append(waiter)
            moved[waiter.key] = tables.remove_waiter(waiter)
        while (hold := tables.first_expired()) is not None:
            moved[hold.key] = tables.remove_hold(hold)
            context.spend(1)
        for key, lock in moved.items():
            serve(self.state, context, key, lock)
        for waiter in timeouts:
            notify_timeout(self.state, context, waiter, waiter.listeners)

    def to_store(self, result: StoredResult) -> CommandResult:
        """Returns the result in the form that `fc3f489` stores."""
        stored = result.copy()
        stored.pop("cycle_length", None)
        stored.pop("more", None)
        return stored

    def repeat(self, context: ApplyContext, command: Command, stored: StoredResult) -> CommandResult:
        """Returns the stored result. If the original request still waits, the retry gets its outcome, too."""
        waiter = stored.pop("waiter", None)
        # The caller detects a reused key only afterwards, so `command` may be of another kind than the original.
        if waiter is None or not isinstance(command, Acquire):
            return with_later_fields(stored)
        if waiter in self._tables.waiters:
            self.state.again.setdefault(waiter, []).append(command.waiter)
        else:
            event = WaitOutcome(command.waiter, command.key, command.owner, cancelled())
            context.events.append((OUTCOME_TOPIC, event))
        return with_later_fields(stored)

    # Commands

    def _ask_again(self, context: ApplyContext, hold: Hold, command: Acquire) -> AcquireResult:
        return granted(refresh(self._tables, context, hold, command.ttl_ms))

    def _wait(self, context: ApplyContext, command: Acquire, lock: Lock) -> AcquireResult:
        tables = self._tables
        if command.waiter in tables.waiters:
            return waiting()
        if lock.queue_length >= self.state.limit["waiters_per_key_max"]:
            return self.state.full("quota", "waiters_per_key_max")
        if len(tables.waiters) >= self.state.limit["waiters_max"]:
            return self.state.full("overloaded", "waiters_max")
        waiter = new_waiter(context, command)
        if tables.holds_or_waits(waiter.owner) and not self._already_waits(waiter):
            search = Search(tables.locks, tables.waits, context.time_ms, context.version)
            # Search the whole wait-for graph, because `fc3f489` has no step limit.
            search.steps_max = maxsize
            cycle = search.find_cycle(waiter)
            if cycle is not None:
                return refuse_deadlock(context, cycle, len(cycle))
        tables.add_waiter(waiter)
        return waiting()

    def _already_waits(self, waiter: Waiter) -> bool:
        """Returns True if the owner already waits for this key in the same or a stronger mode. The new waiter then
        adds no edge to the wait-for graph."""
        earlier = self._tables.waits.get(waiter.owner, {}).values()
        return any(each.key == waiter.key and (each.exclusive or not waiter.exclusive) for each in earlier)

    def _cancel_wait(self, context: ApplyContext, command: CancelWait) -> CancelWaitResult:
        waiter = self._tables.waiters.get(command.waiter)
        if waiter is not None:
            serve(self.state, context, waiter.key, self._tables.remove_waiter(waiter))
            self.state.notify(context, waiter, waiter.listeners, cancelled())
            return {"ok": True, "cancelled": "waiting"}
        hold = hold_of(self.state, context, command.key, command.owner)
        if hold is None or hold.waiter != command.waiter:
            return {"ok": True, "cancelled": None}
        serve(self.state, context, command.key, self._tables.remove_hold(hold))
        return {"ok": True, "cancelled": "granted"}

    def _drop_waiters(self, context: ApplyContext, command: DropWaiters) -> DropWaitersResult:
        tables = self._tables
        dropped = [
            waiter
            for waiter in tables.waiters.values()
            if waiter.node == command.node and waiter.boot != command.boot_kept
        ]
        moved = {waiter.key: tables.remove_waiter(waiter) for waiter in dropped}
        for key, lock in moved.items():
            serve(self.state, context, key, lock)
        for waiter in dropped:
            self.state.notify(context, waiter, waiter.listeners, cancelled())
        return {"ok": True, "dropped": len(dropped), "more": False}

    def is_waiting(self, key: str, owner: str, waiter: str) -> bool:
        return waiter in self._tables.waiters

    def hand_over(self, context: ApplyContext, to: LockMachine) -> None:
        """Moves all state into `to`, a machine with the current rules. Keeps holds even if they exceed its limits."""
        waiters = list(self._tables.waiters.values())
        for waiter in waiters:
            self._tables.remove_waiter(waiter)
            for id in self.state.again.pop(waiter.id, ()):
                # Report the retry as cancelled. Its node then proposes it again, and it joins the same waiter.
                context.events.append((OUTCOME_TOPIC, WaitOutcome(id, waiter.key, waiter.owner, cancelled())))
        TABLES.move(self._tables, to.state.tables)
        for waiter in waiters:
            to.state.tables.restore_waiter(waiter)
        to.limits.raise_to_fit(to.used())
