"""Builds the results of lock requests, and defines the event that delivers the result of a waiting request."""

from typing import NamedTuple

from mufakat_server.raft.events import Topic
from mufakat_server.services.base.replicated.idempotency import CANCELLED

from .records import MODES, Hold
from .results import AcquireResult

#: Topic of the `WaitOutcome` events. Each reports that a request that was allowed to wait got a lock or failed.
OUTCOME_TOPIC = Topic["WaitOutcome"]("lock.told")


class WaitOutcome(NamedTuple):
    """The event that reports the final result of a request that may wait."""

    #: The request id.
    waiter: str
    key: str
    owner: str
    answer: AcquireResult


def waiting() -> AcquireResult:
    """Returns the result of a request that has joined a wait list. A `WaitOutcome` reports its final result."""
    return {"waiting": True}


def full(reason: str, limit: str, value: int) -> AcquireResult:
    return {"ok": False, "reason": reason, "limit": limit, "limit_value": value}


def cancelled() -> AcquireResult:
    return {"ok": False, "reason": CANCELLED}


def done() -> AcquireResult:
    return {"ok": False, "reason": "done"}


def granted_all(holds: list[Hold]) -> AcquireResult:
    return {
        "ok": True,
        "locks": [
            {
                "key": hold.key,
                "token": hold.token,
                "mode": MODES[hold.exclusive],
                "expires_ms": hold.expires_ms,
            }
            for hold in holds
        ],
    }


def granted(hold: Hold) -> AcquireResult:
    return {"ok": True, "token": hold.token, "mode": MODES[hold.exclusive], "expires_ms": hold.expires_ms}
