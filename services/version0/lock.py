"""The locks by the rules of version 0 of the log, which `fc3f489` carried out; see `services.replicated.versions`.

What was different then:

- Each request has a place of its own in a line, also where its owner waits there already. Once one is granted, the
  others of its owner in that line are answered with it.
- A hold that waited for belongs to its one request, until its owner asks for it again.
- An entry ends all that is due, however much that is.
"""

from collections.abc import Iterator
from sys import maxsize
from typing import Any

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.lock.replicated.commands import Acquire, AcquireMany, CancelWait, DropWaiters
from mufakat_server.services.lock.replicated.graph import Search
from mufakat_server.services.lock.replicated.machine import LockMachine, cancelled, whole
from mufakat_server.services.lock.replicated.queries import Answer
from mufakat_server.services.lock.replicated.records import Hold, Listener, Lock, Waiter
from mufakat_server.services.lock.replicated.tables import LockTables
from mufakat_server.services.lock.replicated.wait_lists import TOLD_TOPIC, Told, granted
from mufakat_server.services.lock.replicated.waiters import new_place, refuse_deadlock

#: Layout of the snapshot records, and the fields of a hold and of a waiter in them.
SNAPSHOT_VERSION, HOLD_FIELDS, WAITER_FIELDS = 1, 7, 9
#: What `fc3f489` left out of its answers.
LATER = frozenset({"cycle_length", "more"})


class Version0Tables(LockTables):
    """The same tables, but for owners who may have several places in one line."""

    __slots__ = ()

    def name_of(self, place: Waiter) -> str:
        return place.id

    def place_of(self, key: str, owner: str) -> Waiter | None:
        """The first of them."""
        return next((place for place in self.waits.get(owner, {}).values() if place.key == key), None)

    def snapshot(self) -> Iterator[list[Any]]:
        return map(_as_then, super().snapshot())

    def restore_waiter(self, waiter: Waiter) -> None:
        self.add_waiter(waiter)


def _as_then(record: list[Any]) -> list[Any]:
    table, *fields = record
    if table == "lock":
        return [table, SNAPSHOT_VERSION, fields[1]]
    return [table, *fields[: HOLD_FIELDS if table == "hold" else WAITER_FIELDS]]


class Version0LockMachine(LockMachine):
    """The locks by the earliest rules."""

    def __init__(self) -> None:
        super().__init__()
        self._tables = Version0Tables()
        # That release had no such limit. A copy will do: no log of version 0 has an entry that sets limits.
        self._limit = {**self._limit, "bytes_max": maxsize}
        #: Requests that were sent again under their `Idempotency-Key`, by the one that waits: they are told as well.
        #: Not replicated; who asked is here or nowhere.
        self._again: dict[str, list[str]] = {}

    def _sweep(self, context: ApplyContext, swept_max: int) -> None:
        tables = self._tables
        moved: dict[str, Lock] = {}
        late: list[Waiter] = []
        # Waiters go first: one whose deadline passed before this entry is not granted by it.
        while (waiter := tables.first_late()) is not None:
            late.append(waiter)
            moved[waiter.key] = tables.remove_waiter(waiter)
        while (hold := tables.first_expired()) is not None:
            moved[hold.key] = tables.remove_hold(hold)
            context.spend(1)
        for key, lock in moved.items():
            self._serve(context, key, lock)
        for waiter in late:
            self._tell_late(context, waiter, waiter.listeners)

    def kept(self, answer: Answer) -> Answer:
        """As `fc3f489` keeps it."""
        return {name: value for name, value in answer.items() if name not in LATER}

    def repeat(self, context: ApplyContext, command: Any, kept: Answer) -> Answer:
        """Who asks again while its request waits is told what becomes of that."""
        waiter = kept.pop("waiter", None)
        if waiter in self._tables.waiters:
            self._again.setdefault(waiter, []).append(command.waiter)
        elif waiter is not None:
            context.events.append((TOLD_TOPIC, Told(command.waiter, command.key, command.owner, cancelled())))
        return whole(kept)

    # Commands

    def _ask_again(self, context: ApplyContext, hold: Hold, command: Acquire | AcquireMany) -> Answer:
        return granted(self._heard_of(context, hold, command.ttl_ms))

    def _wait(self, context: ApplyContext, command: Acquire, lock: Lock) -> Answer:
        tables = self._tables
        if command.waiter in tables.waiters:
            return {"waiting": True}
        if lock.queue_length >= self._limit["waiters_per_key_max"]:
            return self._full("quota", "waiters_per_key_max")
        if len(tables.waiters) >= self._limit["waiters_max"]:
            return self._full("overloaded", "waiters_max")
        place = new_place(context, command)
        if tables.is_engaged(place.owner) and not self._stands_before(place):
            search = Search(tables.locks, tables.waits, context.time_ms)
            # That release looked at as much as there was.
            search.steps_max = maxsize
            cycle = search.find_cycle(place)
            if cycle is not None:
                return refuse_deadlock(context, cycle, len(cycle))
        tables.add_waiter(place)
        return {"waiting": True}

    def _stands_before(self, waiter: Waiter) -> bool:
        """Whether the owner waits in this line already, for as much: then it waits for nobody new."""
        earlier = self._tables.waits.get(waiter.owner, {}).values()
        return any(each.key == waiter.key and (each.exclusive or not waiter.exclusive) for each in earlier)

    def _cancel_wait(self, context: ApplyContext, command: CancelWait) -> Answer:
        waiter = self._tables.waiters.get(command.waiter)
        if waiter is not None:
            self._serve(context, waiter.key, self._tables.remove_waiter(waiter))
            self._tell(context, waiter, waiter.listeners, cancelled())
            return {"ok": True, "cancelled": "waiting"}
        hold = self._hold_of(context, command.key, command.owner)
        if hold is None or hold.waiter != command.waiter:
            return {"ok": True, "cancelled": None}
        self._serve(context, command.key, self._tables.remove_hold(hold))
        return {"ok": True, "cancelled": "granted"}

    def _drop_waiters(self, context: ApplyContext, command: DropWaiters) -> Answer:
        tables = self._tables
        dropped = [
            waiter
            for waiter in tables.waiters.values()
            if waiter.node == command.node and waiter.boot != command.boot_kept
        ]
        moved = {waiter.key: tables.remove_waiter(waiter) for waiter in dropped}
        for key, lock in moved.items():
            self._serve(context, key, lock)
        for waiter in dropped:
            self._tell(context, waiter, waiter.listeners, cancelled())
        return {"ok": True, "dropped": len(dropped), "more": False}

    # Steps that commands share

    def _grant(self, context: ApplyContext, waiter: Waiter) -> Hold:
        hold = super()._grant(context, waiter)
        # The same owner's other requests in this line are what a client that lost an answer sent again.
        for again in list(self._tables.waits.get(waiter.owner, {}).values()):
            if again.key == waiter.key and (hold.exclusive or not again.exclusive):
                self._tables.remove_waiter(again)
                hold = self._heard_of(context, hold, again.ttl_ms)
                self._tell(context, again, again.listeners, granted(hold))
        return hold

    def _tell(self, context: ApplyContext, place: Waiter, listeners: tuple[Listener, ...], answer: Answer) -> None:
        """A place has one request, and those that were sent again are told with it."""
        for id in (place.id, *self._again.pop(place.id, ())):
            context.events.append((TOLD_TOPIC, Told(id, place.key, place.owner, answer)))
        context.decided.append((place.id, answer))

    def is_waiting(self, key: str, owner: str, waiter: str) -> bool:
        return waiter in self._tables.waiters

    def hand_over(self, context: ApplyContext, to: LockMachine) -> None:
        """Let `to` go on with all of it, by the rules of today. What is held stays, also beyond a limit of today."""
        waiting = list(self._tables.waiters.values())
        for waiter in waiting:
            self._tables.remove_waiter(waiter)
            for id in self._again.pop(waiter.id, ()):
                # Who hears this asks anew, and joins the place.
                context.events.append((TOLD_TOPIC, Told(id, waiter.key, waiter.owner, cancelled())))
        tables = to.take_over(self._tables)
        for waiter in waiting:
            tables.restore_waiter(waiter)
        to.limits.make_room(to.used())
