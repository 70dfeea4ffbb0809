"""Builds the results that describe a lock: rejections, status, list rows and token checks.

The functions are read-only. A `Hold` is one grant of a key to an owner, and has a fencing token. `expires_ms` and
`deadline_ms` are in cluster time, the replicated clock. The API layer converts them to seconds from now.
"""

from itertools import islice
from typing import NotRequired, TypedDict

from mufakat_server.services.base.replicated.command import CommandResult
from mufakat_server.services.base.replicated.versions import MIXED_SLOTS_SINCE

from .records import MODES, Hold, Lock, Waiter
from .results import AcquireResult, HolderRow, ModeName, OwnerRow, SlotFields
from .tables import LockTables

#: Maximum number of holders in a rejection or a list row; `holder_count` has the total. A rejection must stay
#: small, because it is stored to answer retries with the same idempotency key.
HOLDERS_SHOWN_MAX = 16
#: Maximum number of holders, and of waiters, in a status.
STATUS_SHOWN_MAX = 1000

#: The first `STATUS_SHOWN_MAX` holds of a lock, and the number of all its holds.
Holding = tuple[tuple[Hold, ...], int]


class WaiterRow(OwnerRow, SlotFields):
    deadline_ms: int


class StatusResult(CommandResult):
    key: str
    held: bool
    mode: ModeName | None
    holders: list[HolderRow]
    holder_count: int
    waiters: list[WaiterRow]
    queue_length: int
    done_period: NotRequired[str]


class SummaryRow(TypedDict):
    key: str
    mode: ModeName | None
    holders: list[HolderRow]
    holder_count: int
    queue_length: int


class ValidateResult(CommandResult, SlotFields, total=False):
    valid: bool
    #: For a valid token: the key, and the fields of `HolderRow`.
    key: str
    owner: str
    mode: ModeName
    node: str
    token: int
    expires_ms: int | None
    value: str
    #: For the reason `fenced`: the highest token of the current holders.
    highest_token: int


def holder(hold: Hold) -> HolderRow:
    row: HolderRow = {
        "owner": hold.owner,
        "mode": MODES[hold.exclusive],
        "node": hold.node,
        "token": hold.token,
        "expires_ms": hold.expires_ms,
    }
    add_slots(row, hold)
    if hold.value:
        row["value"] = hold.value
    return row


def add_slots(row: SlotFields, each: Hold | Waiter) -> None:
    """Adds the fields `slots` and `take` for a semaphore, and no fields for any other lock."""
    if each.slots:
        row["slots"], row["take"] = each.slots, each.take


def _shown(first: Hold, more: dict[str, Hold] | None, count: int, time_ms: int = 0) -> list[HolderRow]:
    shown = [holder(first)]
    if more:
        others = islice(more.values(), count - 1)
        shown.extend(holder(hold) for hold in others if not hold.has_ended(time_ms))
    return shown


def refusal(reason: str, lock: Lock | None, time_ms: int, detail: str = "") -> AcquireResult:
    """Returns the result of a rejected acquire. Its field `current` is the holder with the lowest token, if any.
    Other holders that have expired by `time_ms` are not listed, but `holder_count` may still count them."""
    if lock is None or (first := lock.first) is None:
        return {
            "ok": False,
            "reason": reason,
            "current": None,
            "holders": [],
            "holder_count": 0,
            "queue_length": 0 if lock is None else lock.queue_length,
        }
    result: AcquireResult = {
        "ok": False,
        "reason": reason,
        "current": {"owner": first.owner, "mode": MODES[first.exclusive], "node": first.node},
        "holders": _shown(first, lock.more, HOLDERS_SHOWN_MAX, time_ms),
        "holder_count": lock.holder_count,
        "queue_length": lock.queue_length,
    }
    if detail:
        result["detail"] = detail
    return result


def refusal_of(tables: LockTables, reason: str, key: str, slots: int = 0, version: int = 0) -> AcquireResult:
    """Returns the result of an acquire of `key` that was not granted. See `refusal` and `slots_advice`."""
    lock = tables.locks.get(key)
    if lock is not None and (first := lock.first) is not None and tables.has_expired(first):
        lock = tables.seen(lock)
    return refusal(reason, lock, tables.time_ms, slots_advice(lock, slots, version))


def refusal_of_all(tables: LockTables, reason: str, wanted: tuple[tuple[str, bool], ...]) -> AcquireResult:
    """Returns the rejection of a request for several locks. `wanted` has their `(key, is exclusive)` pairs."""
    key = blocking_key(tables, wanted)
    return {**refusal_of(tables, reason, key), "key": key}


def blocking_key(tables: LockTables, wanted: tuple[tuple[str, bool], ...]) -> str:
    """Returns the key to report as the reason why `wanted` was not granted. Prefers the first key with a
    conflicting holder, which is the root cause. Otherwise returns the first key with waiters."""
    first_contended = ""
    for key, exclusive in wanted:
        lock = tables.locks.get(key)
        if lock is None:
            continue
        first = lock.first
        if first is not None and (exclusive or first.exclusive or first.slots):
            return key
        if lock.queue and not first_contended:
            first_contended = key
    return first_contended or wanted[0][0]


def slots_advice(lock: Lock | None, slots: int, version: int) -> str:
    """Returns advice if the holders' value of `slots` is a reason for the rejection, otherwise "". Stored results
    contain these texts, so they must not change."""
    held_with = 0 if lock is None else lock.slots
    if not held_with or not slots or held_with == slots:
        return ""
    if version < MIXED_SLOTS_SINCE:
        return f"It is held with {held_with} `slots`, and you asked with {slots}: say the same number everywhere."
    if held_with > slots:
        return ""
    return (
        f"You asked with {slots} `slots`, but a holder asked with {held_with}. That limit applies until it releases."
    )


def status(key: str, lock: Lock | None) -> StatusResult:
    """Returns the state of one key, with holders in token order and waiters in wait list order."""
    if lock is None:
        lock = Lock()
    first = lock.first
    return {
        "ok": True,
        "key": key,
        "held": first is not None,
        "mode": None if first is None else MODES[first.exclusive],
        "holders": [] if first is None else _shown(first, lock.more, STATUS_SHOWN_MAX),
        "holder_count": lock.holder_count,
        "waiters": [_waiter(waiter) for waiter in islice((lock.queue or {}).values(), STATUS_SHOWN_MAX)],
        "queue_length": lock.queue_length,
    }


def holding(lock: Lock | None) -> Holding:
    if lock is None or lock.first is None:
        return (), 0
    return (lock.first, *islice((lock.more or {}).values(), STATUS_SHOWN_MAX - 1)), lock.holder_count


def _waiter(waiter: Waiter) -> WaiterRow:
    row: WaiterRow = {
        "owner": waiter.owner,
        "mode": MODES[waiter.exclusive],
        "node": waiter.node,
        "deadline_ms": max(listener.deadline_ms for listener in waiter.listeners),
    }
    add_slots(row, waiter)
    return row


def summary(key: str, lock: Lock) -> SummaryRow:
    first = lock.first
    return {
        "key": key,
        "mode": None if first is None else MODES[first.exclusive],
        "holders": [] if first is None else _shown(first, lock.more, HOLDERS_SHOWN_MAX),
        "holder_count": lock.holder_count,
        "queue_length": lock.queue_length,
    }


def verdict(hold: Hold | None, lock: Lock | None, key: str, token: int) -> ValidateResult:
    """Returns the result of checking a fencing token. `hold` is the grant with this token, if it still exists.

    For an invalid token, the reason is `fenced` if a current holder of `key` has a higher token, else `not_held`.
    """
    if hold is not None and hold.key == key:
        result: ValidateResult = {
            "ok": True,
            "valid": True,
            "key": key,
            "owner": hold.owner,
            "mode": MODES[hold.exclusive],
            "node": hold.node,
            "token": hold.token,
            "expires_ms": hold.expires_ms,
        }
        add_slots(result, hold)
        if hold.value:
            result["value"] = hold.value
        return result
    highest_token = 0
    if lock is not None:
        highest_token = max((held.token for held in lock.holds()), default=0)
    if highest_token > token:
        return {"ok": False, "valid": False, "reason": "fenced", "highest_token": highest_token}
    return {"ok": False, "valid": False, "reason": "not_held"}
