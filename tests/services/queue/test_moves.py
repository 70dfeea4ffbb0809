"""Tests moves, which transfer messages from one queue to another in steps. `tests/released` covers their routes."""

import asyncio

import pytest

from mufakat_server.raft.errors import NoLeader
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.queue.local.leader import moves as runner
from mufakat_server.services.queue.local.leader.moves import COUNT_MAX, RateLimiter
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.details import NO_DETAILS
from mufakat_server.services.queue.replicated.moves import state as moves
from mufakat_server.services.queue.replicated.moves.commands import CancelMove, Move, MoveOn, Step
from mufakat_server.services.queue.replicated.moves.old import shortened
from mufakat_server.services.queue.replicated.moves.state import MoveRecord
from tests.helpers import eventually
from tests.services.cluster import Replica, SharedLog
from tests.services.queue.driver import Driver
from tests.services.queue.move_tools import begin, fail_first, found, go_on, put, ready


def fail(queues: Driver, queue: str, *payloads: bytes) -> None:
    """Enqueues and rejects messages in `queue`, so that they end up in the dead letter queue `dead`."""
    queues(commands.Configure("dead"))
    queues(commands.Configure(queue, dead_letter_queue="dead"))
    put(queues, queue, *payloads)
    for _ in payloads:
        fail_first(queues, queue)


@pytest.mark.catches("restored_move_begins_anew")
def test_dead_letters_return_to_their_source_queues(queue):
    """The move clears their delivery count and failure details. It ignores a repeated step and newer messages."""
    fail(queue, "a", b"1", b"2")
    fail(queue, "b", b"3")

    move_id = begin(queue)
    assert go_on(queue, move_id, 2) == ("running", 2, None)
    fail(queue, "b", b"newer")
    queue = queue.restored()
    queue(MoveOn((Step(move_id, 0, 2),)))
    assert found(queue, move_id).moved == 2
    assert go_on(queue, move_id) == ("completed", 3, None)

    (first, second) = queue(commands.Dequeue("a", 9))["messages"]
    assert [(each["payload"], each["delivery"]) for each in (first, second)] == [(b"1", 1), (b"2", 1)]
    assert ready(queue, "b") == [b"3"]
    details = queue.machine.store.messages.get(int(first["msg_id"])).details
    assert details == NO_DETAILS.changed(stamp=details.stamp)


def test_message_that_cannot_be_moved_keeps_its_position(queue):
    """The move fails with a reason. A later move continues with that message."""
    fail(queue, "a", b"1", b"2", b"3")
    queue(commands.Configure("a", max_messages=1))
    assert go_on(queue, begin(queue)) == ("failed", 1, "queue_full")
    queue(commands.Delete("a"))
    assert go_on(queue, begin(queue)) == ("failed", 0, "queue_gone")
    put(queue, "dead", b"4")

    assert go_on(queue, begin(queue, to="b")) == ("completed", 3, None)
    assert ready(queue, "b") == [b"2", b"3", b"4"]
    put(queue, "dead", b"5", b"6")
    assert go_on(queue, begin(queue)) == ("failed", 0, "no_source")
    assert ready(queue, "dead") == [b"5", b"6"]


def test_move_keeps_the_order_of_message_groups(queue):
    """One step can move whole message groups, alternating between them. Messages behind an in-flight message wait."""
    put(queue, "dead", b"1", b"2", b"3", group="g")
    put(queue, "dead", b"4", b"5", group="h")
    (delivery,) = queue(commands.Dequeue("dead"))["messages"]
    move_id = begin(queue, to="a")

    assert go_on(queue, move_id) == ("running", 2, None)
    queue(commands.Nack(int(delivery["msg_id"])))
    assert go_on(queue, move_id) == ("completed", 5, None)

    assert ready(queue.restored(), "a") == [b"4", b"1", b"5", b"2", b"3"]


def test_expired_message_is_not_moved(queue):
    """For a moved message, the TTL of the target queue counts from the time of the move."""
    queue(commands.Configure("a", message_ttl_ms=1_000))
    put(queue, "dead", b"1")
    queue.apply(commands.Enqueue("dead", b"2"), 5_000)
    move_id = begin(queue, to="a")
    # Simulate an expired message that was not dropped yet because too many other messages were due.
    queue.machine.store.queues["dead"].settings = queue.machine.store.queues["a"].settings

    assert go_on(queue, move_id) == ("completed", 1, None)
    queue.advance(999)
    assert ready(queue, "a") == [b"2"]


def test_a_message_keeps_its_own_time_to_live(queue):
    queue(commands.Enqueue("dead", b"1", ttl_ms=3_000))
    queue.advance(2_000)
    assert go_on(queue, begin(queue, to="a")) == ("completed", 1, None)

    queue.advance(999)
    assert queue.machine.store.queues["a"].ready == 1
    queue.advance(1)
    assert ready(queue, "a") == []


def test_queue_has_at_most_one_running_move(queue):
    put(queue, "dead", b"1")
    move_id = begin(queue, to="a")

    assert queue(Move("dead", "b", 0, 5)) == {"ok": False, "reason": "under_way", "move_id": str(move_id)}
    assert queue(CancelMove(move_id)) == {"ok": True, "moved": 0}
    assert queue(CancelMove(move_id)) == {"ok": False, "reason": "ended"}
    assert list(queue.features.moves.running()) == []
    assert queue(CancelMove(99)) == {"ok": False, "reason": "not_found"}
    queue(MoveOn((Step(move_id, 0, 1), Step(99, 0, 1))))
    assert ready(queue, "dead") == [b"1"]
    assert found(queue, begin(queue, to="b")).state == "completed"


def test_history_of_moves_is_bounded(queue, monkeypatch):
    """There is a limit per queue and a total limit. Running moves are never evicted."""
    of = queue.features.moves.of
    assert [begin(queue) for _ in range(12)] == [*range(1, 13)]
    assert [each.id for each in of("dead")] == [*range(12, 2, -1)]
    monkeypatch.setattr(moves, "MOVES_MAX", 11)
    put(queue, "a", b"1")
    begin(queue, "a", "z")
    begin(queue, "b")
    assert [each.id for each in of("dead")] == [*range(12, 3, -1)]
    assert [each.id for each in of("a")] == [13]

    monkeypatch.setattr(moves, "MOVES_MAX", 1)
    assert queue(Move("b", "", 0, 5))["reason"] == "quota"


# The leader's rate limit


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


@pytest.mark.catches("move_ends_its_leader")
async def test_leader_repeats_a_step_whose_proposal_has_failed(monkeypatch):
    """An error that leaves the task would end the node's process."""
    monkeypatch.setattr(runner, "POLL_S", 0)
    node = Replica("node1", SharedLog("queue"))
    for command in (RaiseVersion(KNOWN), commands.Enqueue("a", b"1"), commands.Configure("b"), Move("a", "b", 0, 5)):
        node.log.apply(command)
    node.troubles = [NoLeader("none")]

    moving = asyncio.create_task(runner.carry_out_moves(None, node))
    await eventually(lambda: moving.done() or node.machine.inner.has_ready("b"))

    assert moving.cancel(), moving.exception()
    assert not node.troubles


def test_moves_share_an_entry():
    """A move without a rate limit does not slow down a move with a limit. A move that is not due yet is skipped."""
    pace = RateLimiter()
    assert pace.steps([], 5) == ()
    assert pace.steps([moving(1, 0), moving(2, 10, 7)], 5) == (Step(1, 0, COUNT_MAX // 2), Step(2, 7, 1))
    assert pace.steps([moving(1, 0), moving(2, 10, 8)], 5.05) == (Step(1, 0, COUNT_MAX),)
    many = [moving(number, 0) for number in range(2 * COUNT_MAX)]
    assert sum(step.count_max for step in pace.steps(many, 6)) == COUNT_MAX


def blocked_move(queue: Driver) -> int:
    """Starts a move of two messages that wait for message 1, which is in flight."""
    put(queue, "dead", b"1", b"2", b"3", group="g")
    queue(commands.Dequeue("dead"))
    return begin(queue, to="to")


@pytest.mark.parametrize(("end", "moved"), [(commands.Ack, [b"2", b"3"]), (commands.Nack, [b"1", b"2", b"3"])])
def test_move_waits_for_a_blocked_message_group(queue, end, moved):
    move_id = blocked_move(queue)
    assert go_on(queue, move_id) == ("running", 0, None)

    queue = queue.restored()
    queue(end(1))
    put(queue, "dead", b"newer", group="g")

    assert go_on(queue, move_id) == ("completed", len(moved), None)
    assert (ready(queue, "to"), ready(queue, "dead")) == (moved, [b"newer"])


@pytest.mark.parametrize("group", ["", "other"])
@pytest.mark.parametrize("count_max", [1, 100])
def test_newer_messages_do_not_replace_the_blocked_messages_of_a_move(queue, group, count_max):
    move_id = blocked_move(queue)
    put(queue, "dead", *[b"newer"] * 9, group=group)
    assert [go_on(queue, move_id, count_max)[0] for _ in range(3)] == ["running"] * 3

    queue(commands.Ack(1))

    assert "completed" in [go_on(queue, move_id, count_max)[0] for _ in range(12)]
    assert [each for each in ready(queue, "to") if each != b"newer"] == [b"2", b"3"]


def test_move_of_log_version_8_ends_at_a_blocked_message_group(queue):
    queue.version = 8

    assert go_on(queue, blocked_move(queue)) == ("completed", 0, None)
    assert queue.state()[-1][2:] == [1, 2, 0, "completed", None]


def test_leader_keeps_a_move_of_log_version_8_away_from_a_blocked_message_group(queue):
    queue.version = 8
    move_id = blocked_move(queue)
    put(queue, "dead", b"free")

    step = shortened(queue.machine.store, queue.features.moves, Step(move_id, 0, 100))

    assert go_on(queue, move_id, step.count_max) == ("running", 1, None)


def test_blocked_move_leaves_newer_messages_alone(queue):
    move_id = blocked_move(queue)
    put(queue, "dead", b"newer")

    assert go_on(queue, move_id) == ("running", 0, None)


def test_newer_message_with_a_higher_priority_is_not_moved(queue):
    put(queue, "dead", b"old")
    move_id = begin(queue, to="to")
    queue(commands.Enqueue("dead", b"newer", priority=5), 1)

    assert go_on(queue, move_id) == ("completed", 1, None)
    assert (ready(queue, "to"), ready(queue, "dead")) == ([b"old"], [b"newer"])


def test_move_ends_if_a_delayed_message_waits_for_a_newer_one_of_its_group(queue):
    queue(commands.Enqueue("dead", b"delayed", delay_ms=10, group="g"))
    put(queue, "dead", b"old")
    move_id = begin(queue, to="to")
    put(queue, "dead", b"newer", group="g")
    queue.advance(10)

    assert go_on(queue, move_id) == ("completed", 2, None)
    assert ready(queue, "dead") == [b"newer"]


def test_slow_move_of_a_message_group_ends_although_messages_arrive_faster(queue):
    old = [b"%d" % number for number in range(5)]
    put(queue, "dead", *old, group="g")
    move_id = begin(queue, to="to")
    for _ in old:
        put(queue, "dead", *[b"newer"] * 400)
        result = go_on(queue, move_id, 1)
        assert queue.restored().state() == queue.state()

    assert (result, ready(queue, "to")) == (("completed", 5, None), old)
    assert queue(commands.Purge("dead", (0,)))["purged"] == len(queue(commands.Dequeue("dead", 1000))["messages"])
