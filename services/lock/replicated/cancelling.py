"""Cancels the lock requests of disconnected clients and of absent nodes.

A request that still waits leaves its wait list. If the request was just granted, its *hold* (the grant of a key to an
owner) ends, unless the owner may know about the hold through another request.
"""

from sys import maxsize
from typing import Literal

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import BOUNDED_SINCE, CANCELLED_TOGETHER_SINCE

from .commands import DropWaiters
from .limits import LOCKS_MAX
from .outcomes import cancelled
from .records import Hold, Listener, Waiter
from .results import DropWaitersResult
from .state import LockState
from .tables import LockTables
from .wait_lists import STEPS_PER_ENTRY_MAX, hold_of, leave, live_waiter, lock_of, serve

#: Maximum number of requests that one `DropWaiters` removes.
DROPPED_PER_ENTRY_MAX = 1_000


def cancel(
    state: LockState, context: ApplyContext, key: str, owner: str, waiter: str, keep_ms: int = 0
) -> Literal["waiting", "granted"] | None:
    """Cancels one request. Returns "waiting" if a waiter ended, "granted" if a hold ended, and otherwise None."""
    lock_of(state, context, key)
    queued = live_waiter(state, context, key, owner)
    if queued is not None:
        removed = tuple(each for each in queued.listeners if each.id == waiter)
        if removed:
            serve(state, context, key, leave(state.tables, queued, removed, keep_ms))
            state.notify(context, queued, removed, cancelled())
            return "waiting" if len(queued.listeners) == 1 else None
    hold = hold_of(state, context, key, owner)
    if hold is None or waiter not in hold.unheard:
        return None
    holds = _granted_with(state.tables, hold, waiter) if context.version >= CANCELLED_TOGETHER_SINCE else [hold]
    ended = [each for each in holds if _undo(state.tables, each, waiter)]
    if not ended:
        return None
    first, *others = ended
    state.tables.to_advance += [each.key for each in others]
    serve(state, context, first.key, state.tables.locks[first.key])
    context.spend(len(others))
    context.decided.append((first.waiter, cancelled()))
    return "granted"


def _granted_with(tables: LockTables, hold: Hold, waiter: str) -> list[Hold]:
    """Returns the holds that the request with the id `waiter` got together with `hold`, except those that the
    owner already knows about. A request for several keys gets up to `LOCKS_MAX` holds with consecutive tokens,
    so only the tokens near `hold.token` are checked."""
    held = tables.held_by(hold.owner)
    near = range(hold.token - LOCKS_MAX + 1, hold.token + LOCKS_MAX)
    holds = [tables.holds[token] for token in (held if len(held) == 1 else near) if token in held]
    return [each for each in holds if each.waiter == hold.waiter and waiter in each.unheard]


def _undo(tables: LockTables, hold: Hold, waiter: str) -> bool:
    """Removes the request `waiter` from `hold.unheard`: the requests whose clients may not know of the grant.
    If no request remains, ends the hold and returns True. The caller must then advance the wait list."""
    unheard = tuple(id for id in hold.unheard if id != waiter)
    if unheard:
        tables.change_hold(hold, expires_ms=hold.expires_ms, unheard=unheard)
        return False
    tables.remove_hold(hold)
    return True


def drop_waiters(state: LockState, context: ApplyContext, command: DropWaiters) -> DropWaitersResult:
    node, boot_kept = command.node, command.boot_kept
    old_boots = [boot for boot in state.tables.boots if boot[0] == node and boot[1] != boot_kept]
    dropped: list[tuple[Waiter, tuple[Listener, ...]]] = []
    count = steps = 0
    steps_max = STEPS_PER_ENTRY_MAX if context.version >= BOUNDED_SINCE else maxsize
    for waiter in state.tables.waiters.values() if old_boots else ():
        listeners = waiter.listeners
        # Skip the common case (one request, from another node) cheaply: this loop may visit every waiter.
        if len(listeners) == 1 and (listeners[0].node != node or waiter.is_away):
            continue
        removed = tuple(each for each in listeners if each.node == node and each.boot != boot_kept)
        if removed:
            dropped.append((waiter, removed))
            count += len(removed)
            steps += len(waiter.wanted)
            if count >= DROPPED_PER_ENTRY_MAX or steps >= steps_max:
                break
    context.spend(steps)
    for waiter, removed in dropped:
        leave(state.tables, waiter, removed, command.keep_ms)
    for key in dict.fromkeys(waiter.key for waiter, _ in dropped):
        # The lock may be gone: an earlier iteration may have removed its last waiter, which wanted several keys.
        if (lock := state.tables.locks.get(key)) is not None:
            serve(state, context, key, lock)
    for waiter, removed in dropped:
        state.notify(context, waiter, removed, cancelled())
    more = any(boot in state.tables.boots for boot in old_boots)
    return {"ok": True, "dropped": count, "more": more}
