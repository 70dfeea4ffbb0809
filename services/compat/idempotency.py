"""Implements idempotency keys for *log version 0*, which follows the rules of the old release `fc3f489`.

In that release, a key is looked up before the state machine's clock advances. Only an entry that has a key triggers
the cleanup, which removes all expired keys at once. The number of stored responses is limited, but not their size.
"""

from collections.abc import Callable
from typing import Any

from mufakat_server.common.wire import pack
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import CommandResult
from mufakat_server.services.base.replicated.idempotency import (
    CANCELLED,
    IdempotencyTable,
    Row,
    result_of,
    stored_topic,
)
from mufakat_server.services.base.replicated.machine import ServiceMachine

from .conversion import Conversion

KEYS_MAX = 100_000
KEEP_MS = 600_000
#: The `reason` codes of the results that are not stored.
NOT_DONE = frozenset({"quota", "overloaded"})
#: The result if the key was used for a different request.
REUSED: CommandResult = {"ok": False, "reason": "idempotency_key_reused"}

TABLE = Conversion(
    moved=("_rows", "_waiters", "bytes"), replaced=("_limits", "hits"), unused=("archive", "forgotten_early")
)


class Version0Table(IdempotencyTable):
    def find(self, key: str, time_ms: int) -> Row | None:
        while self._rows:
            oldest, row = next(iter(self._rows.items()))
            if time_ms - row.since_ms < KEEP_MS:
                break
            self.forget(oldest)
        return self._rows.get(key)

    def forget_old(self, time_ms: int) -> None:
        """Does nothing. In version 0, `find` removes the expired rows."""

    def keep(
        self, context: ApplyContext, key: str, fingerprint: bytes, result: CommandResult, *, waiter: str | None
    ) -> None:
        self._put(key, Row(fingerprint, pack(result), context.time_ms, waiter))
        if len(self._rows) > KEYS_MAX:
            self.forget(next(iter(self._rows)))

    def settle(self, waiter: str, result: CommandResult) -> None:
        """Stores the final result of a lock request that had to wait, under its idempotency keys. If the result is
        "cancelled", removes the keys instead. Later calls for the same request do nothing."""
        for key in self._waiters.pop(waiter, ()):
            row = self._rows[key]._replace(waiter=None)
            self._put(key, row)
            if result.get("reason") == CANCELLED:
                self.forget(key)
            else:
                self._put(key, row._replace(answer=pack(result)))

    def hand_over(self, context: ApplyContext, to: IdempotencyTable) -> None:
        """Moves the rows into `to`, an empty table with the current rules."""
        TABLE.move(self, to)


def apply_once(
    context: ApplyContext,
    inner: ServiceMachine,
    table: IdempotencyTable,
    settle: Callable[[ApplyContext], None],
    command: Any,
    key: str,
    fingerprint: bytes,
) -> CommandResult:
    """Applies a command that has an idempotency key, or returns the stored response for that key.

    Args:
        settle: stores the results of the lock requests that have just stopped waiting.
    """
    row = table.find(key, context.time_ms)
    if row is None:
        result = inner.apply(context, command)
        settle(context)
        waiter = getattr(command, "waiter", "") if result.get("waiting") else None
        if result.get("reason") not in NOT_DONE and waiter != "":
            table.keep(context, key, fingerprint, inner.to_store(result), waiter=waiter)
            if command.WAKES_RETRIES:
                context.events.append((stored_topic(key), None))
        return result
    table.hits += 1
    stored = result_of(row)
    if row.waiter is not None:
        stored["waiter"] = row.waiter
    inner.advance(context)
    again = inner.repeat(context, command, stored)
    settle(context)
    assert again is not None, "version 0 always replays a stored response"
    return {**again, "replayed": True} if row.fingerprint == fingerprint else REUSED.copy()
