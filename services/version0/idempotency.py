"""How commands with an `Idempotency-Key` were carried out by the rules of version 0 of the log, those of `fc3f489`.

A key was looked up before time went on, and only entries with a key forgot old ones, all at once. Answers were kept
whole and bounded by their number alone. See `services.replicated.versions`; each service has an `earliest.py`, too.
"""

from collections.abc import Callable
from typing import Any

from mufakat_server.common.wire import pack
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.replicated.idempotency import (
    CANCELLED,
    KEEP_MS,
    NOT_DONE,
    IdempotencyTable,
    Row,
    answer_of,
)
from mufakat_server.services.replicated.machine import ServiceMachine

KEYS_MAX = 100_000
#: The key is that of another request.
REUSED = {"ok": False, "reason": "idempotency_key_reused"}


class Version0Table(IdempotencyTable):
    """Answers by key, oldest first."""

    def find(self, key: str, time_ms: int) -> Row | None:
        while self._rows:
            oldest, row = next(iter(self._rows.items()))
            if time_ms - row.since_ms < KEEP_MS:
                break
            self.forget(oldest)
        return self._rows.get(key)

    def forget_old(self, time_ms: int) -> None:
        """Only entries with a key forget."""

    def keep(
        self, key: str, fingerprint: bytes, answer: dict[str, Any], *, waiter: str | None, time_ms: int
    ) -> None:
        self._put(key, Row(fingerprint, pack(answer), time_ms, waiter))
        if len(self._rows) > KEYS_MAX:
            self.forget(next(iter(self._rows)))

    def settle(self, waiter: str, answer: dict[str, Any]) -> None:
        """The wait was decided. Nothing ties the answer to it from then on."""
        for key in self._waiters.pop(waiter, ()):
            row = self._rows[key]._replace(waiter=None)
            self._put(key, row)
            if answer.get("reason") == CANCELLED:
                self.forget(key)
            else:
                self._put(key, row._replace(answer=pack(answer)))


def apply_once(
    context: ApplyContext,
    inner: ServiceMachine,
    table: IdempotencyTable,
    settle: Callable[[ApplyContext], None],
    command: Any,
    key: str,
    fingerprint: bytes,
) -> dict[str, Any]:
    """Carry out a command with a key, or give the answer that an earlier one had.

    Args:
        settle: lets the table know what became of waiters.
    """
    row = table.find(key, context.time_ms)
    if row is None:
        answer = inner.apply(context, command)
        settle(context)
        waiter = getattr(command, "waiter", "") if answer.get("waiting") else None
        if answer.get("reason") not in NOT_DONE and waiter != "":
            table.keep(key, fingerprint, inner.kept(answer), waiter=waiter, time_ms=context.time_ms)
        return answer
    table.hits += 1
    kept = answer_of(row) if row.waiter is None else {**answer_of(row), "waiter": row.waiter}
    inner.advance(context)
    again = inner.repeat(context, command, kept)
    settle(context)
    assert again is not None, "by these rules an answer stands for as long as it is kept"
    return {**again, "replayed": True} if row.fingerprint == fingerprint else dict(REUSED)
