"""How owners come into the lines of the locks: a place of one's own, or another request in the place that is there.

The rule: nobody stands in a line who would wait for ever (`graph`), or for whom there is no room (`limits`).
"""

from sys import intern

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.lock.replicated.commands import Acquire, AcquireMany
from mufakat_server.services.lock.replicated.graph import (
    CYCLE_SHOWN_MAX,
    DEADLOCK_TOPIC,
    STEPS_MAX,
    Deadlock,
    GraphTooLarge,
    Search,
    may_be_waited_for,
    shown,
)
from mufakat_server.services.lock.replicated.limits import LIMITS
from mufakat_server.services.lock.replicated.queries import Answer
from mufakat_server.services.lock.replicated.records import Hold, Listener, Waiter
from mufakat_server.services.lock.replicated.reordering import Passing, is_of_holders
from mufakat_server.services.lock.replicated.wait_lists import WaitLists, granted, granted_all
from mufakat_server.services.replicated.limits import Limits
from mufakat_server.services.replicated.versions import BOUNDED_SINCE

#: The version of the log from which on nothing is searched where no cycle can be. Before that, a search that was too
#: long could refuse the request.
FEWER_SEARCHES_SINCE = 7
#: From this version of the log on, a request passes others if that resolves a cycle (`passing`).
PASSING_SINCE = 8
#: What a search looks at in the time of one thing (`ApplyContext.spend`).
STEPS_PER_WORK = 8


class Waiters(WaitLists):
    """The lines, and the ways into them."""

    def __init__(self) -> None:
        super().__init__()
        self.limits = Limits(LIMITS)
        self._limit = self.limits.in_force

    def _stand(self, context: ApplyContext, place: Waiter) -> Answer:
        """Put an owner at the end of its line, or of all its lines, unless that closes a cycle."""
        tables = self._tables
        longest = max(lock.queue_length for key in place.keys if (lock := tables.locks.get(key)) is not None)
        if longest >= self._limit["waiters_per_key_max"]:
            return self._full("quota", "waiters_per_key_max")
        if len(tables.waiters) >= self._limit["waiters_max"]:
            return self._full("overloaded", "waiters_max")
        if tables.bytes >= self._limit["bytes_max"]:
            return self._full("quota", "bytes_max")
        if context.version >= PASSING_SINCE:
            place = replace(place, arrived_index=tables.next_arrived_index(context.index))
        if tables.is_engaged(place.owner) and self._may_close_a_cycle(context, place):
            search = Search(tables.locks, tables.waits, context.time_ms)
            try:
                cycle = search.find_cycle(place)
                if cycle is not None:
                    return self._pass_or_refuse(context, place, cycle, search)
            except GraphTooLarge:
                return full("overloaded", "wait_graph_max", STEPS_MAX)
            finally:
                context.spend(search.steps // STEPS_PER_WORK)
        tables.add_waiter(place)
        return {"waiting": True}

    def _pass_or_refuse(self, context: ApplyContext, place: Waiter, cycle: list[Waiter], search: Search) -> Answer:
        """The answer to a request that would close `cycle` at the end of its lines.

        Raises: GraphTooLarge, before anything has changed.
        """
        tables = self._tables
        # An owner has one place in a line, so it cannot pass its own.
        has_place = tables.place_of(place.key, place.owner) is not None
        if context.version < PASSING_SINCE or has_place or is_of_holders(tables, cycle):
            return refuse_deadlock(context, cycle)
        passing = Passing(tables, place, search)
        order = passing.new_order()
        if order is None:
            return refuse_deadlock(context, passing.cycle or cycle)
        tables.add_waiter(place)
        tables.move_to_end(order)
        tables.left += [key for each in order if passing.passes(each) for key in each.keys]
        self._serve(context, place.key, tables.locks[place.key])
        if place.id in tables.waiters:
            return {"waiting": True}
        holds = [hold for key in place.keys if (hold := tables.locks[key].hold_of(place.owner)) is not None]
        return granted_all(holds) if place.also else granted(holds[0])

    def _may_close_a_cycle(self, context: ApplyContext, place: Waiter) -> bool:
        """Whether a search is needed. Each version of the log says so more rarely: a search that takes too long
        refuses the request."""
        if context.version >= BOUNDED_SINCE:
            return may_be_waited_for(self._tables, place)
        return context.version < FEWER_SEARCHES_SINCE or self._tables.may_close_a_cycle(place)

    def _join(self, context: ApplyContext, command: Acquire | AcquireMany, place: Waiter) -> Answer:
        """Another request of the owner's waits in its place from now on, to the end of its own time."""
        others = tuple(listener for listener in place.listeners if listener.id != command.waiter)
        if len(others) >= self._limit["listeners_max"]:
            return self._full("overloaded", "listeners_max")
        if self._tables.bytes >= self._limit["bytes_max"] and len(others) == len(place.listeners):
            return self._full("quota", "bytes_max")
        if command.ttl_ms is not None:
            place = replace(place, ttl_ms=command.ttl_ms)
        self._tables.change_waiter(place, (*others, listener_of(context, command)))
        return {"waiting": True} if place.id == command.waiter else {"waiting": True, "waiter": place.id}

    def _ask_again(self, context: ApplyContext, hold: Hold, command: Acquire | AcquireMany) -> Answer:
        """Another request for what the owner's hold covers. As long as all that know of the hold can be withdrawn, it
        can as well; its answer then goes with that of the first (`waiter`)."""
        if command.waiter and command.waiter in hold.unheard:
            # The very request that won it, carried out twice.
            return granted(hold)
        unheard = self._unheard_with(hold, command.waiter) if command.waiter and hold.unheard else ()
        hold = self._heard_of(context, hold, command.ttl_ms, unheard)
        return {**granted(hold), "waiter": hold.waiter} if hold.waiter else granted(hold)

    def _unheard_with(self, hold: Hold, waiter: str) -> tuple[str, ...]:
        """Who asks again may be told of the hold, so it stays where only the first one leaves."""
        return (*hold.unheard, waiter) if len(hold.unheard) < self._limit["listeners_max"] else ()

    def _full(self, reason: str, limit: str) -> Answer:
        return full(reason, limit, self._limit[limit])


def listener_of(context: ApplyContext, command: Acquire | AcquireMany) -> Listener:
    due_ms = context.time_ms + command.wait_ms
    return Listener(command.waiter, command.exclusive, due_ms, intern(command.node), intern(command.boot))


def new_place(context: ApplyContext, command: Acquire | AcquireMany) -> Waiter:
    """A place in line, or in all lines that are asked for, with this one request."""
    listener = listener_of(context, command)
    place = Waiter(
        command.waiter,
        command.key,
        command.owner,
        command.exclusive,
        command.ttl_ms,
        listener.deadline_ms,
        listener.node,
        listener.boot,
        context.index,
        (listener,),
    )
    if isinstance(command, AcquireMany):
        return replace(place, also=tuple((key, exclusive) for key, exclusive in command.locks[1:]))
    return replace(place, period=command.period, slots=command.slots, take=command.take)


def refuse_deadlock(context: ApplyContext, cycle: list[Waiter], steps_max: int = CYCLE_SHOWN_MAX) -> Answer:
    """The answer to who would close this cycle; its own place is the first."""
    asked = cycle[0]
    deadlock = Deadlock(context.time_ms, asked.owner, asked.key, shown(cycle, steps_max), len(cycle))
    context.events.append((DEADLOCK_TOPIC, deadlock))
    return deadlock.answer


def full(reason: str, limit: str, value: int) -> Answer:
    return {"ok": False, "reason": reason, "limit": limit, "limit_value": value}
