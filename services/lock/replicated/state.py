"""Defines `LockState`, the one object that the functions of the lock state machine work on.

A function takes a `LockState` if it reads a limit or emits the result of a waiter. Otherwise it takes the tables.
"""

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.limits import Limits

from .limits import LIMITS
from .outcomes import OUTCOME_TOPIC, WaitOutcome, full, granted
from .records import Hold, Listener, Waiter
from .results import AcquireResult
from .tables import LockTables


class LockState:
    """The tables and the limits. `grant` and `notify` are methods because log version 0 overrides them."""

    def __init__(self) -> None:
        self.tables = LockTables()
        self.limits = Limits(LIMITS)
        #: The current value of each limit, by name.
        self.limit = self.limits.in_force

    def full(self, reason: str, limit: str) -> AcquireResult:
        """Returns the rejection of a request that would exceed the limit with this name."""
        return full(reason, limit, self.limit[limit])

    def grant(self, context: ApplyContext, waiter: Waiter) -> Hold:
        self.tables.remove_waiter(waiter)
        unheard = tuple(listener.id for listener in waiter.listeners)
        hold = self.tables.add_hold(waiter, waiter.id, unheard)
        context.steps += 1
        self.notify(context, waiter, waiter.listeners, granted(hold))
        return hold

    def notify(
        self, context: ApplyContext, waiter: Waiter, listeners: tuple[Listener, ...], result: AcquireResult
    ) -> None:
        """Emits the result for the given requests of a waiter. If these are all of its requests, also stores the
        result, so that a retry with the same idempotency key gets the same result."""
        for listener in listeners:
            context.events.append((OUTCOME_TOPIC, WaitOutcome(listener.id, waiter.key, waiter.owner, result)))
        if len(listeners) == len(waiter.listeners):
            context.decided.append((waiter.id, result))
