"""Adds lock requests that cannot be granted yet to the wait lists of their keys.

A *waiter* is an owner's entry in a wait list. Compatible requests of that owner for the key join the same waiter.
A *hold* is one grant of a key to an owner. A request is rejected if it would deadlock or exceed a limit.
"""

from sys import intern

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import BOUNDED_SINCE, FEWER_SEARCHES_SINCE, REORDERING_SINCE

from .commands import Acquire, AcquireMany
from .deadlock_detection import (
    CYCLE_SHOWN_MAX,
    DEADLOCK_TOPIC,
    STEPS_MAX,
    Deadlock,
    GraphTooLarge,
    Search,
    describe_cycle,
    may_be_waited_for,
)
from .outcomes import full, granted, granted_all, waiting
from .records import Hold, Listener, Waiter
from .reordering import Reordering, is_holder_cycle
from .results import AcquireResult
from .state import LockState
from .tables import LockTables
from .wait_lists import leave, refresh, serve

#: This many steps of a deadlock search count as one unit of work. After enough units, the node lets other tasks run.
STEPS_PER_WORK = 8


def add_waiter(state: LockState, context: ApplyContext, waiter: Waiter) -> AcquireResult:
    """Appends a waiter to its wait lists, after checking the limits and searching for a cycle."""
    tables = state.tables
    longest = max(lock.queue_length for key in waiter.keys if (lock := tables.locks.get(key)) is not None)
    if longest >= state.limit["waiters_per_key_max"]:
        return state.full("quota", "waiters_per_key_max")
    if len(tables.waiters) >= state.limit["waiters_max"]:
        return state.full("overloaded", "waiters_max")
    if rejection := state.size_refusal():
        return rejection
    if context.version >= REORDERING_SINCE:
        waiter = replace(waiter, arrived_index=tables.next_arrived_index(context.index))
    if tables.holds_or_waits(waiter.owner) and _may_close_a_cycle(tables, context, waiter):
        search = Search(tables.locks, tables.waits, context.time_ms, context.version)
        try:
            cycle = search.find_cycle(waiter)
            if cycle is not None:
                return _resolve_cycle(state, context, waiter, cycle, search)
        except GraphTooLarge:
            return full("overloaded", "wait_graph_max", STEPS_MAX)
        finally:
            context.spend(search.steps // STEPS_PER_WORK)
    tables.add_waiter(waiter)
    return waiting()


def _resolve_cycle(
    state: LockState, context: ApplyContext, waiter: Waiter, cycle: list[Waiter], search: Search
) -> AcquireResult:
    """Resolves `cycle` by reordering the waiters, or rejects the request as a deadlock. Returns the result.

    Raises: GraphTooLarge, before anything has changed.
    """
    tables = state.tables
    # Do not reorder if the owner already waits for this key, because an owner may have only one waiter per key.
    already_waits = tables.waiter_of(waiter.key, waiter.owner) is not None
    if context.version < REORDERING_SINCE or already_waits or is_holder_cycle(tables, cycle, context.version):
        return refuse_deadlock(context, cycle)
    reordering = Reordering(tables, waiter, search)
    order = reordering.new_order()
    if order is None:
        return refuse_deadlock(context, reordering.cycle or cycle)
    tables.add_waiter(waiter)
    tables.move_to_end(order)
    tables.to_advance += [key for each in order if reordering.overtakes(each) for key in each.keys]
    serve(state, context, waiter.key, tables.locks[waiter.key])
    if waiter.id in tables.waiters:
        return waiting()
    holds = [hold for key in waiter.keys if (hold := tables.locks[key].hold_of(waiter.owner)) is not None]
    return granted_all(holds) if waiter.also else granted(holds[0])


def _may_close_a_cycle(tables: LockTables, context: ApplyContext, waiter: Waiter) -> bool:
    """Returns True if a deadlock search is needed. An old log entry must follow the rule of its own log version:
    if its search took too many steps, the request was rejected, and skipping the search would now accept it."""
    if context.version >= BOUNDED_SINCE:
        return may_be_waited_for(tables, waiter)
    return context.version < FEWER_SEARCHES_SINCE or tables.may_close_a_cycle(waiter)


def join(state: LockState, context: ApplyContext, command: Acquire | AcquireMany, waiter: Waiter) -> AcquireResult:
    """Adds a request to the owner's existing waiter. The request keeps its own deadline."""
    others = tuple(listener for listener in waiter.listeners if listener.id != command.waiter)
    if waiter.is_away:
        # The lock may have become free in the meantime.
        others = ()
        state.tables.defer(waiter.key)
    if len(others) >= state.limit["listeners_max"]:
        return state.full("overloaded", "listeners_max")
    if len(others) == len(waiter.listeners) and (rejection := state.size_refusal()):
        return rejection
    if command.ttl_ms is not None:
        waiter = replace(waiter, ttl_ms=command.ttl_ms)
    if isinstance(command, Acquire) and command.value:
        waiter = replace(waiter, value=command.value)
    state.tables.change_waiter(waiter, (*others, listener_of(context, command)))
    return waiting() if waiter.id == command.waiter else {**waiting(), "waiter": waiter.id}


def give_up_other_place(state: LockState, context: ApplyContext, command: Acquire | AcquireMany) -> None:
    """Removes the places that the owner has kept for these keys, unless the command repeats their request."""
    for key in command.keys:
        kept = state.tables.waiter_of(key, command.owner)
        if kept is not None and kept.is_away:
            kept = state.tables.waiters[kept.id]
            if command.wait_ms <= 0 or _request_of(kept) != _request_of(new_waiter(context, command)):
                serve(state, context, kept.key, leave(state.tables, kept, kept.listeners))


def ask_again(state: LockState, context: ApplyContext, hold: Hold, command: Acquire | AcquireMany) -> AcquireResult:
    """Grants a request for a lock that its owner already holds.

    `hold.unheard` has the ids of granted requests whose responses may not have arrived. If all these requests are
    cancelled, the lock is released. This request's id, if any, is added to a non-empty list, so that cancelling
    only the earlier requests keeps the lock. The result may be stored for retries. It names the waiter that got
    the hold, so that the stored result can be dropped if a cancellation ends the hold.
    """
    if command.waiter and command.waiter in hold.unheard:
        # This is a duplicate of the request that acquired the hold.
        return granted(hold)
    unheard = unheard_with(state, hold, command.waiter) if command.waiter and hold.unheard else ()
    hold = refresh(state.tables, context, hold, command.ttl_ms, unheard)
    return {**granted(hold), "waiter": hold.waiter} if hold.waiter else granted(hold)


def unheard_with(state: LockState, hold: Hold, waiter: str) -> tuple[str, ...]:
    """Returns `hold.unheard` with the request id `waiter` added. If the list is full, returns an empty tuple,
    which means that cancellations can no longer release the lock."""
    return (*hold.unheard, waiter) if len(hold.unheard) < state.limit["listeners_max"] else ()


def _request_of(waiter: Waiter) -> tuple[object, ...]:
    return set(waiter.wanted), waiter.period, waiter.slots, waiter.take


def listener_of(context: ApplyContext, command: Acquire | AcquireMany) -> Listener:
    due_ms = context.time_ms + command.wait_ms
    return Listener(command.waiter, command.exclusive, due_ms, intern(command.node), intern(command.boot))


def new_waiter(context: ApplyContext, command: Acquire | AcquireMany) -> Waiter:
    listener = listener_of(context, command)
    waiter = Waiter(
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
        return replace(waiter, also=tuple((key, exclusive) for key, exclusive in command.locks[1:]))
    return replace(waiter, period=command.period, slots=command.slots, take=command.take, value=command.value)


def refuse_deadlock(context: ApplyContext, cycle: list[Waiter], steps_max: int = CYCLE_SHOWN_MAX) -> AcquireResult:
    """Emits a `Deadlock` event and returns the rejection. The requester's waiter is first in `cycle`."""
    asked = cycle[0]
    deadlock = Deadlock(context.time_ms, asked.owner, asked.key, describe_cycle(cycle, steps_max), len(cycle))
    context.events.append((DEADLOCK_TOPIC, deadlock))
    return deadlock.result
