"""Tests the rate limit and the routes of moves, which transfer messages from one queue to another."""


import pytest

from mufakat_server.services.queue.moves.commands import Move, MoveOn, Step
from mufakat_server.services.queue.moves.runner import COUNT_MAX, RateLimiter
from mufakat_server.services.queue.moves.state import MoveRecord


def moving(move_id: int, per_second: int, moved: int = 0) -> MoveRecord:
    return MoveRecord(Move("dead", "", per_second, 0), move_id, 1_000_000, moved)


@pytest.mark.parametrize("per_second", [1, 7, 500, 100_000])
def test_move_does_not_exceed_the_requested_rate(per_second):
    """The move also reaches that rate if the log is fast enough."""
    pace, now_s, moved = RateLimiter(), 100.0, 0
    while now_s < 110:
        moved += sum(step.count_max for step in pace.steps([moving(1, per_second, moved)], now_s))
        now_s = max(now_s, pace.next_s)

    assert 10 * per_second <= moved <= 10 * per_second + COUNT_MAX


def test_moves_share_an_entry():
    """A move without a rate limit does not slow down a move with a limit. A move that is not due yet is skipped."""
    pace = RateLimiter()
    assert pace.steps([], 5) == ()
    assert pace.steps([moving(1, 0), moving(2, 10, 7)], 5) == (Step(1, 0, COUNT_MAX // 2), Step(2, 7, 1))
    assert pace.steps([moving(1, 0), moving(2, 10, 8)], 5.05) == (Step(1, 0, COUNT_MAX),)
    many = [moving(number, 0) for number in range(2 * COUNT_MAX)]
    assert sum(step.count_max for step in pace.steps(many, 6)) == COUNT_MAX


async def test_move_can_be_started_cancelled_and_listed(served):
    for number in range(3):
        await served.ok("push", {"queue": "dead", "payload": number})
    asked = {"queue": "dead", "to": "jobs", "per_second": 5}
    key = {"headers": {"Idempotency-Key": "k"}}

    begun = await served.ok("move", asked, **key)
    assert begun == {"ok": True, "move_id": "1", "count": 3}
    assert await served.ok("move", asked, **key) == {**begun, "replayed": True}
    assert await served.ok("move", asked) == {"ok": False, "reason": "under_way", "move_id": "1"}
    served.node.log.apply(MoveOn((Step(1, 0, 2),)))
    assert await served.ok("cancel_move", {"move_id": "1"}) == {"ok": True, "moved": 2}
    assert await served.ok("cancel_move", {"move_id": "1"}) == {"ok": False, "reason": "ended"}
    assert await served.ok("cancel_move", {"move_id": "one"}) == {"ok": False, "reason": "not_found"}
    await served.ok("move", {"queue": "dead"})
    served.node.log.apply(MoveOn((Step(2, 0, 2),)))

    status, answer = await served.get("moves", queue="dead")
    failed, cancelled = answer["moves"]
    assert (status, cancelled.pop("began")[-1]) == (200, "Z")
    assert cancelled == {"move_id": "1", **asked, "count": 3, "moved": 2, "state": "cancelled"}
    assert (failed["to"], failed["state"], failed["trouble"]) == (None, "failed", "no_source")
