"""Requests that come again under their `Idempotency-Key`: what takes back an effect takes back its answer.

`test_vanishing_random` proves the same for any order of things; here is what must be told in each case.
"""

from typing import Any

import pytest

from mufakat_server.services.lock.replicated.commands import Acquire, CancelWait, Release
from tests.services.lock.driving import LockLog

K, K2 = "K", "K2"


def hold(owner: str = "a", *, exclusive: bool = True) -> tuple[Any, None]:
    return Acquire("k", owner, exclusive), None


def ask(waiter: str, key: str | None = None, *, exclusive: bool = True) -> tuple[Any, str | None]:
    """`b` asks, and would wait."""
    return Acquire("k", "b", exclusive, None, 5_000, waiter, "node1", "boot"), key


def ask_at_once() -> tuple[Any, str]:
    return Acquire("k", "b", True, 8_000), K


def leave(waiter: str) -> tuple[Any, None]:
    return CancelWait("k", "b", waiter), None


def release(owner: str) -> tuple[Any, None]:
    return Release("k", owner), None


GRANTED_ANEW = {"ok": True, "token": 2, "replayed": None}
IN_LINE_ANEW = {"waiting": True, "replayed": None}
DEADLOCK = {"ok": False, "reason": "deadlock"}
#: `b` asked exclusively under K, and shared without a key; the client of the first has gone.
BECAME_SHARED = (hold(), ask("w1", K), ask("w2", exclusive=False), leave("w1"))


@pytest.mark.parametrize(
    ("before", "again", "answer", "holders"),
    [
        pytest.param([ask("w1", K), leave("w1")], ask("w2", K), GRANTED_ANEW, "b", id="a grant was withdrawn"),
        pytest.param(
            [ask("w1", K)], ask("w2", K), {"ok": True, "token": 1, "replayed": True}, "b", id="a grant stands"
        ),
        pytest.param(
            [ask("w1", K), ask("w2", K), leave("w1"), leave("w2"), hold("c")], ask("w3", K), IN_LINE_ANEW, "c",
            id="a grant that both requests have left",
        ),
        pytest.param(
            [ask("w1", K), ask("w2", K2), leave("w1"), leave("w2"), hold("c")], ask("w3", K2), IN_LINE_ANEW, "c",
            id="a grant that both requests have left, each with its own key",
        ),
        pytest.param(
            [hold(), ask("w1"), ask("w2", K), release("a"), leave("w2"), leave("w1")], ask("w3", K),
            {"ok": True, "token": 3, "replayed": None}, "b", id="a grant to a place that another request began",
        ),
        pytest.param([hold(), ask("w1", K), leave("w1")], ask("w2", K), IN_LINE_ANEW, "a", id="a wait was withdrawn"),
        pytest.param(
            [hold(), ask("w1", K)], ask("w2", K), {"waiting": True, "waiter": "w1", "replayed": True}, "a",
            id="a wait goes on",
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
            id="a refusal stays, as one of two tries may be heard and the other carried out",
        ),
        pytest.param(
            [hold("b", exclusive=False), ask("w1", K)], ask("w2", K),
            {**DEADLOCK, "cycle_length": 1, "replayed": True}, "b", id="a deadlock stays refused",
        ),
        pytest.param(
            [*BECAME_SHARED, release("a"), hold("c", exclusive=False)], ask("w3", K), DEADLOCK, "bc",
            id="the hold is shared by now",
        ),
        pytest.param(
            BECAME_SHARED, ask("w3", K), DEADLOCK, "a",
            id="the place is shared by now, and nobody looked for a cycle if it were exclusive again",
        ),
    ],
)  # fmt: skip
def test_what_is_told_to_who_asks_again(before, again, answer, holders):
    log = LockLog()
    for step in before:
        log(*step)

    told = log(*again)

    assert {name: told.get(name) for name in answer} == answer
    assert log.holders() == list(holders)


@pytest.mark.parametrize(
    "later", [ask("w2", K), ask("w2"), hold("b")], ids=["with its key", "without", "and does not wait"]
)
def test_a_hold_stays_with_who_was_told_of_it_though_the_first_request_goes(later):
    log = LockLog()
    log(*ask("w1", K))
    log(*later)

    log(*leave("w1"))

    assert log.holders() == ["b"]


def test_what_is_left_of_a_hold_is_told():
    log = LockLog()
    log(*ask_at_once())
    log.time_ms += 3_000

    assert log(*ask_at_once())["expires_ms"] - log.time_ms == 5_000
