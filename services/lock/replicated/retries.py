"""Updates the stored result of a lock command for a retry with the same idempotency key.

The state may have changed since the first attempt. For example, a retry must not report a hold that has ended.
"""

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import Command, CommandResult

from .commands import Acquire, AcquireMany, Renew, RenewMany
from .multi_lock import repeat_many
from .outcomes import granted
from .queries import refusal_of
from .results import RenewResult, StoredResult
from .state import LockState
from .wait_lists import live_waiter
from .waiters import join, unheard_with


def repeat(state: LockState, context: ApplyContext, command: Command, stored: StoredResult) -> CommandResult | None:
    """Returns the result for the retry, or None if the command must run again."""
    if isinstance(command, RenewMany):
        # A second renewal does no harm, and its result is current.
        return None
    if isinstance(command, AcquireMany):
        return repeat_many(state, context, command, stored)
    if isinstance(command, Acquire) and stored.get("waiting"):
        waiter = live_waiter(state, context, command.key, command.owner)
        # Run the command again if the waiter is gone, or if the command is exclusive and the waiter is shared.
        # Simply adding the command to that waiter would make the waiter exclusive without a deadlock check.
        if waiter is None or waiter.is_away or (command.exclusive and not waiter.exclusive):
            return None
        return join(state, context, command, waiter)
    if isinstance(command, Acquire) and stored.get("reason") in ("locked", "timeout"):
        return refusal_of(state.tables, stored["reason"], command.key)
    if not isinstance(command, Acquire | Renew) or not stored["ok"]:
        return with_later_fields(stored)
    hold = state.tables.holds.get(stored.get("token", 0))
    if hold is None or state.tables.has_expired(hold):
        ended: RenewResult = {"ok": False, "reason": "not_held", "token": stored.get("token", 0)}
        return ended
    if isinstance(command, Acquire) and command.exclusive and not hold.exclusive:
        # Run the command again. It asks for an exclusive hold, but the owner got only a shared hold.
        return None
    if isinstance(command, Acquire) and hold.unheard and command.waiter not in hold.unheard:
        unheard = unheard_with(state, hold, command.waiter)
        hold = state.tables.change_hold(hold, expires_ms=hold.expires_ms, unheard=unheard)
    return granted(hold)


def with_later_fields(stored: StoredResult) -> StoredResult:
    """Adds the fields that a stored result lacks if it was written in log version 0."""
    if "cycle" in stored:
        stored.setdefault("cycle_length", len(stored["cycle"]))
    if "dropped" in stored:
        stored.setdefault("more", False)
    return stored
