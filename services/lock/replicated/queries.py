"""What the lock machine tells: refusals, status, rows of a list, verdicts on a token.

Plain functions of holds and locks; they change nothing. Expiry times and deadlines are cluster time
(`expires_ms`, `deadline_ms`); the route turns them into seconds from now.
"""

from itertools import islice
from typing import Any

from mufakat_server.services.lock.replicated.records import MODES, Hold, Lock, Waiter

#: Holders that a refusal or a row of a list shows; `holder_count` tells how many there are. Refusals are kept with
#: their idempotency keys, so they have to stay small.
HOLDERS_SHOWN_MAX = 16
#: Holders and waiters that a status shows.
STATUS_SHOWN_MAX = 1000

#: What the machine says to a command or a question, and rows of it.
Answer = dict[str, Any]


def holder(hold: Hold) -> Answer:
    return {
        "owner": hold.owner,
        "mode": MODES[hold.exclusive],
        "node": hold.node,
        "token": hold.token,
        "expires_ms": hold.expires_ms,
        **slots_of(hold),
    }


def slots_of(each: Hold | Waiter) -> Answer:
    """Of a lock that is asked for with slots, how many it has, and how many these are."""
    return {"slots": each.slots, "take": each.take} if each.slots else {}


def _shown(first: Hold, more: dict[str, Hold] | None, count: int, time_ms: int = 0) -> list[Answer]:
    shown = [holder(first)]
    if more:
        others = islice(more.values(), count - 1)
        shown.extend(holder(hold) for hold in others if not hold.has_ended(time_ms))
    return shown


def refusal(reason: str, lock: Lock | None, time_ms: int, detail: str = "") -> Answer:
    """Why an acquire was not granted: `current` is the holder with the lowest token, None where the key has come
    free. `detail` says what the requester can do about it. A hold that has ended by `time_ms` and was not swept yet
    is not shown, but counted."""
    if lock is None or (first := lock.first) is None:
        return {
            "ok": False,
            "reason": reason,
            "current": None,
            "holders": [],
            "holder_count": 0,
            "queue_length": 0 if lock is None else lock.queue_length,
        }
    answer = {
        "ok": False,
        "reason": reason,
        "current": {"owner": first.owner, "mode": MODES[first.exclusive], "node": first.node},
        "holders": _shown(first, lock.more, HOLDERS_SHOWN_MAX, time_ms),
        "holder_count": lock.holder_count,
        "queue_length": lock.queue_length,
    }
    if detail:
        answer["detail"] = detail
    return answer


def on_slots(lock: Lock | None, slots: int) -> str:
    """What to tell who asked with so many `slots` where others have another number in mind; else ""."""
    held_with = 0 if lock is None or lock.first is None else lock.first.slots
    if not held_with or not slots or held_with == slots:
        return ""
    return f"It is held with {held_with} `slots`, and you asked with {slots}: say the same number everywhere."


def status(key: str, lock: Lock | None) -> Answer:
    """One key in full: `held`, `mode`, `holders` lowest token first, `waiters` in the order of the line."""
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


def _waiter(waiter: Waiter) -> Answer:
    return {
        "owner": waiter.owner,
        "mode": MODES[waiter.exclusive],
        "node": waiter.node,
        "deadline_ms": max(listener.deadline_ms for listener in waiter.listeners),
        **slots_of(waiter),
    }


def summary(key: str, lock: Lock) -> Answer:
    """One row of a list."""
    first = lock.first
    assert first is not None, "a key that nobody holds is not listed"
    return {
        "key": key,
        "mode": MODES[first.exclusive],
        "holders": _shown(first, lock.more, HOLDERS_SHOWN_MAX),
        "holder_count": lock.holder_count,
        "queue_length": lock.queue_length,
    }


def verdict(hold: Hold | None, lock: Lock | None, key: str, token: int) -> Answer:
    """Whether a token still stands: `hold` is what the token names, `lock` what its key is now.

    `fenced` means that somebody was granted the key after the token; `not_held` that the hold has ended, or never
    was, and nobody has taken over.
    """
    if hold is not None and hold.key == key:
        return {"ok": True, "valid": True, "key": key, **holder(hold)}
    highest_token = 0
    if lock is not None:
        highest_token = max((held.token for held in lock.holds()), default=0)
    if highest_token > token:
        return {"ok": False, "valid": False, "reason": "fenced", "highest_token": highest_token}
    return {"ok": False, "valid": False, "reason": "not_held"}
