"""Tests lock retries with the same `Idempotency-Key`. Undoing a request also discards its stored result."""

from typing import Any

import pytest

from mufakat_server.raft.state_machine import VERSION_0
from mufakat_server.services.lock.replicated.commands import Acquire, CancelWait, Release
from tests.services.lock.driver import LockLog
from tests.services.log import Log

K, K2 = "K", "K2"


def hold(owner: str = "a", *, exclusive: bool = True) -> tuple[Any, None]:
    return Acquire("k", owner, exclusive), None


def ask(waiter: str, key: str | None = None, *, exclusive: bool = True) -> tuple[Any, str | None]:
    """Returns a waiting acquire of owner `b` and its idempotency key."""
    return Acquire("k", "b", exclusive, None, 5_000, waiter, "node1", "boot"), key


def ask_at_once() -> tuple[Any, str]:
    return Acquire("k", "b", True, 8_000), K


def leave(waiter: str) -> tuple[Any, None]:
    return CancelWait("k", "b", waiter), None


def release(owner: str) -> tuple[Any, None]:
    return Release("k", owner), None


NEW_GRANT = {"ok": True, "token": 2, "replayed": None}
NEW_WAIT = {"waiting": True, "replayed": None}
DEADLOCK = {"ok": False, "reason": "deadlock"}
#: `b` waits for an exclusive lock with key K and for a shared lock without a key. The first request is cancelled.
BECAME_SHARED = (hold(), ask("w1", K), ask("w2", exclusive=False), leave("w1"))


@pytest.mark.parametrize(
    ("before", "again", "answer", "holders"),
    [
        pytest.param([ask("w1", K), leave("w1")], ask("w2", K), NEW_GRANT, "b", id="grant was cancelled"),
        pytest.param(
            [ask("w1", K)], ask("w2", K), {"ok": True, "token": 1, "replayed": True}, "b", id="grant is still held"
        ),
        pytest.param(
            [ask("w1", K), ask("w2", K), leave("w1"), leave("w2"), hold("c")], ask("w3", K), NEW_WAIT, "c",
            id="both requests cancelled the grant",
        ),
        pytest.param(
            [ask("w1", K), ask("w2", K2), leave("w1"), leave("w2"), hold("c")], ask("w3", K2), NEW_WAIT, "c",
            id="both requests cancelled the grant, each with its own key",
        ),
        pytest.param(
            [hold(), ask("w1"), ask("w2", K), release("a"), leave("w2"), leave("w1")], ask("w3", K),
            {"ok": True, "token": 3, "replayed": None}, "b", id="grant to a waiter that another request created",
        ),
        pytest.param([hold(), ask("w1", K), leave("w1")], ask("w2", K), NEW_WAIT, "a", id="wait was cancelled"),
        pytest.param(
            [hold(), ask("w1", K)], ask("w2", K), {"waiting": True, "waiter": "w1", "replayed": True}, "a",
            id="wait is still pending",
        ),
        pytest.param(
            [hold(), ask("w1", K), release("a")], ask("w2", K), {"ok": True, "token": 2, "replayed": True}, "b",
            id="a wait was granted",
        ),
        pytest.param(
            [ask_at_once(), release("b"), hold("c")], ask_at_once(),
            {"ok": False, "reason": "not_held", "token": 1, "replayed": True}, "c", id="a hold has ended",
        ),
        pytest.param(
            [hold(), ask_at_once(), release("a")], ask_at_once(),
            {"ok": False, "reason": "locked", "current": None, "replayed": True}, "",
            id="rejection is replayed, because the client may have received only the first response",
        ),
        pytest.param(
            [hold("b", exclusive=False), ask("w1", K)], ask("w2", K),
            {**DEADLOCK, "cycle_length": 1, "replayed": True}, "b", id="deadlock is replayed",
        ),
        pytest.param(
            [*BECAME_SHARED, release("a"), hold("c", exclusive=False)], ask("w3", K), DEADLOCK, "bc",
            id="the hold is shared by now",
        ),
        pytest.param(
            BECAME_SHARED, ask("w3", K), DEADLOCK, "a",
            id="the waiter is shared by now, and an exclusive wait was not checked for a cycle",
        ),
    ],
)  # fmt: skip
def test_result_of_a_retried_acquire(before, again, answer, holders):
    log = LockLog()
    for step in before:
        log(*step)

    told = log(*again)

    assert {name: told.get(name) for name in answer} == answer
    assert log.holders() == list(holders)


@pytest.mark.parametrize(
    "later", [ask("w2", K), ask("w2"), hold("b")], ids=["with its key", "without", "and does not wait"]
)
def test_hold_reported_to_a_later_request_survives_cancelling_the_first(later):
    log = LockLog()
    log(*ask("w1", K))
    log(*later)

    log(*leave("w1"))

    assert log.holders() == ["b"]


def test_retry_reports_the_remaining_ttl():
    log = LockLog()
    log(*ask_at_once())
    log.time_ms += 3_000

    assert log(*ask_at_once())["expires_ms"] - log.time_ms == 5_000


def test_version_0_rejects_a_release_with_the_key_of_a_waiting_request():
    log = Log("lock", VERSION_0)
    log(Acquire("k", "a"))
    log(Acquire("k", "b", wait_ms=1_000, waiter="w"), K)

    assert log(Release("k", "a"), K) == {"ok": False, "reason": "idempotency_key_reused"}
