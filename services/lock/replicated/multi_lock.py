"""Implements `AcquireMany`, which grants several locks to one owner atomically.

Each lock has a wait list. A request that must wait joins the lists of all its locks in one log entry. Any two such
requests are therefore in the same order in every list, so they cannot deadlock with each other. The lists are in
order of arrival, unless another order avoids a deadlock. A request is granted when it is first in every list and
conflicts with no current holder. The owner then has one *hold* (a granted lock) per key, and renews and releases
each hold separately. Cancelling the request ends all its holds.
"""

from mufakat_server.raft.state_machine import ApplyContext

from .commands import AcquireMany
from .outcomes import OUTCOME_TOPIC, WaitOutcome, granted_all
from .queries import refusal_of_all
from .records import Hold, Waiter
from .results import AcquireResult
from .state import LockState
from .tables import LockTables
from .wait_lists import hold_all, hold_in, is_waited_for, live_waiter, lock_of
from .waiters import add_waiter, ask_again, give_up_other_place, join, new_waiter, refuse_deadlock, unheard_with

OWN_LOCK = "You hold one of these locks yourself; release it before you ask for several."


def acquire_many(state: LockState, context: ApplyContext, command: AcquireMany) -> AcquireResult:
    give_up_other_place(state, context, command)
    tables, asked = state.tables, new_waiter(context, command)
    waiters = asked.per_key()
    for each in waiters:
        # Remove expired holds and waiters. This can change other locks, so do it for all keys before any check.
        lock_of(state, context, each.key)
    locks = [tables.locks.get(each.key) for each in waiters]
    held = [hold_in(tables, lock, asked.owner) for lock in locks if lock is not None]
    holds = [hold for hold in held if hold is not None]
    if len(holds) == len(waiters) and all(map(_covers, holds, waiters, strict=False)):
        return _ask_again_all(state, context, holds, command)
    if holds or any(
        lock is not None and (is_waited_for(tables, context, lock, each) or not lock.admits(each, context.version))
        for lock, each in zip(locks, waiters, strict=True)
    ):
        if command.wait_ms <= 0:
            refusal = refusal_of_all(tables, "locked", asked.wanted)
            return {**refusal, "key": holds[0].key, "detail": OWN_LOCK} if holds else refusal
        return _wait_for_all(state, context, command, asked, holds)
    if any(lock is not None and lock.holder_count >= state.limit["holders_per_key_max"] for lock in locks):
        return state.full("quota", "holders_per_key_max")
    if tables.hold_count + len(waiters) > state.limit["holds_max"]:
        return state.full("quota", "holds_max")
    if rejection := state.size_refusal():
        return rejection
    waiter = command.waiter
    result = hold_all(tables, context, asked, (waiter,) if waiter else ())
    if waiter:
        context.events.append((OUTCOME_TOPIC, WaitOutcome(waiter, command.key, command.owner, result)))
    return result


def _wait_for_all(
    state: LockState, context: ApplyContext, command: AcquireMany, asked: Waiter, holds: list[Hold]
) -> AcquireResult:
    """Adds the request to all its wait lists, or rejects it as a deadlock. It is a deadlock if the owner holds
    one of the locks, or already waits for one of them in a different request (other locks or other modes)."""
    for each in asked.per_key():
        waiter = live_waiter(state, context, each.key, each.owner)
        if waiter is not None and _is_same(state.tables, waiter, asked):
            return join(state, context, command, state.tables.waiters[waiter.id])
        if waiter is not None or any(hold.key == each.key for hold in holds):
            return refuse_deadlock(context, [each])
    return add_waiter(state, context, asked)


def _ask_again_all(state: LockState, context: ApplyContext, holds: list[Hold], command: AcquireMany) -> AcquireResult:
    results = [ask_again(state, context, hold, command) for hold in holds]
    result = granted_all([state.tables.holds[hold.token] for hold in holds])
    return {**result, "waiter": results[0]["waiter"]} if "waiter" in results[0] else result


def repeat_many(
    state: LockState, context: ApplyContext, command: AcquireMany, stored: AcquireResult
) -> AcquireResult | None:
    """Returns the result for a retried `AcquireMany`, whose first result was `stored`.

    Returns None if the command must run again. Returns `not_held` if a granted lock was released or has expired.
    """
    asked = new_waiter(context, command)
    if stored.get("waiting"):
        waiter = live_waiter(state, context, command.key, command.owner)
        if waiter is None or not _is_same(state.tables, waiter, asked):
            return None
        return join(state, context, command, state.tables.waiters[waiter.id])
    if not stored["ok"]:
        is_taken = stored["reason"] in ("locked", "timeout")
        return refusal_of_all(state.tables, stored["reason"], asked.wanted) if is_taken else stored
    found = [state.tables.holds.get(row["token"]) for row in stored["locks"]]
    holds = [hold for hold in found if hold is not None and not state.tables.has_expired(hold)]
    if len(holds) < len(found):
        return {"ok": False, "reason": "not_held"}
    for position, hold in enumerate(holds):
        if hold.unheard and command.waiter not in hold.unheard:
            unheard = unheard_with(state, hold, command.waiter)
            holds[position] = state.tables.change_hold(hold, expires_ms=hold.expires_ms, unheard=unheard)
    return granted_all(holds)


def _is_same(tables: LockTables, waiter: Waiter, asked: Waiter) -> bool:
    """Returns True if the existing waiter and the request want the same locks in the same modes."""
    return set(tables.waiters[waiter.id].wanted) == set(asked.wanted)


def _covers(hold: Hold, asked: Waiter) -> bool:
    return hold.exclusive or not (asked.exclusive or hold.slots)
