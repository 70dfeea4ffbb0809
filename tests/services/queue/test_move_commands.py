"""Tests moves in the state machine. A move transfers messages from one queue to another in steps."""

import random
from typing import Any

import pytest

from mufakat_server.services.queue.moves import state as moves
from mufakat_server.services.queue.moves.commands import CancelMove, Move, MoveOn, Step
from mufakat_server.services.queue.moves.state import MoveRecord
from mufakat_server.services.queue.replicated import commands
from tests.services.queue.driver import Driver


def begin(queues: Driver, queue: str = "dead", to: str = "", per_second: int = 0) -> int:
    """Starts a move and returns its id."""
    return int(queues(Move(queue, to, per_second, 5))["move_id"])


def found(queues: Driver, move_id: int) -> MoveRecord:
    move = queues.machine.store.moves.get(move_id)
    assert move is not None
    return move


def go_on(queues: Driver, move_id: int, count_max: int = 100) -> tuple[str, int, str | None]:
    """Applies one step and returns the move's state, number of moved messages and failure reason."""
    queues(MoveOn((Step(move_id, found(queues, move_id).moved, count_max),)))
    move = found(queues, move_id)
    return move.state, move.moved, move.trouble


def ready(queues: Driver, queue: str) -> list[bytes]:
    """Empties the queue and returns the payloads in delivery order."""
    payloads = []
    while "item" in (answer := queues(commands.Pop(queue))):
        payloads.append(answer["item"])
    return payloads


def put(queues: Driver, queue: str, *payloads: bytes, group: str = "") -> None:
    for payload in payloads:
        queues(commands.Enqueue(queue, payload, group=group))


def fail(queues: Driver, queue: str, *payloads: bytes) -> None:
    """Enqueues and rejects messages in `queue`, so that they end up in the dead letter queue `dead`."""
    queues(commands.Configure("dead"))
    queues(commands.Configure(queue, dead_letter_queue="dead"))
    put(queues, queue, *payloads)
    for _ in payloads:
        (delivery,) = queues(commands.Dequeue(queue))["messages"]
        queues(commands.Reject(int(delivery["msg_id"]), delivery["receipt"], "no such address"))


def test_dead_letters_return_to_their_source_queues():
    """The move clears their delivery count and failure details."""
    queues = Driver()
    fail(queues, "a", b"1", b"2")
    fail(queues, "b", b"3")

    move_id = begin(queues)
    assert go_on(queues, move_id, 2) == ("running", 2, None)
    queues = queues.restored()
    assert go_on(queues, move_id) == ("completed", 3, None)

    (first, second) = queues(commands.Dequeue("a", 9))["messages"]
    assert [(each["payload"], each["delivery"]) for each in (first, second)] == [(b"1", 1), (b"2", 1)]
    assert ready(queues, "b") == [b"3"]
    assert queues.machine.store.messages.get(int(first["msg_id"])).details is None


def test_message_that_fails_again_is_not_moved_twice():
    """Every move must end, so messages that arrive during the move stay in the queue."""
    queues = Driver()
    fail(queues, "a", b"1", b"2")
    move_id = begin(queues)
    assert go_on(queues, move_id, 1) == ("running", 1, None)
    fail(queues, "a")
    (delivery,) = queues(commands.Dequeue("a"))["messages"]
    queues(commands.Reject(int(delivery["msg_id"]), delivery["receipt"]))

    assert go_on(queues, move_id) == ("completed", 2, None)
    assert ready(queues, "dead") == [b"1"]


def test_duplicate_step_from_two_leaders_is_applied_once():
    queues = Driver()
    put(queues, "dead", b"1", b"2", b"3")
    move_id = begin(queues, to="a")

    for _ in range(2):
        queues(MoveOn((Step(move_id, 0, 1),)))

    assert ready(queues, "a") == [b"1"]


def test_message_that_cannot_be_moved_keeps_its_position():
    """The move fails with a reason. A later move continues with that message."""
    queues = Driver()
    fail(queues, "a", b"1", b"2", b"3")
    queues(commands.Configure("a", max_messages=1))
    assert go_on(queues, begin(queues)) == ("failed", 1, "queue_full")
    queues(commands.Delete("a"))
    assert go_on(queues, begin(queues)) == ("failed", 0, "queue_gone")
    put(queues, "dead", b"4")

    assert go_on(queues, begin(queues, to="b")) == ("completed", 3, None)
    assert ready(queues, "b") == [b"2", b"3", b"4"]
    put(queues, "dead", b"5", b"6")
    assert go_on(queues, begin(queues)) == ("failed", 0, "no_source")
    assert ready(queues, "dead") == [b"5", b"6"]


def test_move_keeps_the_order_of_message_groups():
    """One step can move whole message groups, alternating between them. Messages behind an in-flight message stay."""
    queues = Driver()
    put(queues, "dead", b"1", b"2", b"3", group="g")
    put(queues, "dead", b"4", b"5", group="h")
    (delivery,) = queues(commands.Dequeue("dead"))["messages"]

    assert go_on(queues, begin(queues, to="a")) == ("completed", 2, None)
    queues(commands.Nack(int(delivery["msg_id"])))
    assert go_on(queues, begin(queues, to="a")) == ("completed", 3, None)

    assert ready(queues.restored(), "a") == [b"4", b"1", b"5", b"2", b"3"]


def test_expired_message_is_not_moved():
    """For a moved message, the TTL of the target queue counts from the time of the move."""
    queues = Driver()
    queues(commands.Configure("a", message_ttl_ms=1_000))
    put(queues, "dead", b"1")
    queues.apply(commands.Enqueue("dead", b"2"), 5_000)
    move_id = begin(queues, to="a")
    # Simulate an expired message that was not dropped yet because too many other messages were due.
    queues.machine.store.queues["dead"].settings = queues.machine.store.queues["a"].settings

    assert go_on(queues, move_id) == ("running", 1, None)
    queues.advance(999)
    assert ready(queues, "a") == [b"2"]


def test_a_message_keeps_its_own_time_to_live():
    queues = Driver()
    queues(commands.Enqueue("dead", b"1", ttl_ms=3_000))
    queues.advance(2_000)
    assert go_on(queues, begin(queues, to="a")) == ("completed", 1, None)

    queues.advance(999)
    assert queues.machine.store.queues["a"].ready == 1
    queues.advance(1)
    assert ready(queues, "a") == []


def test_queue_has_at_most_one_running_move():
    queues = Driver()
    put(queues, "dead", b"1")
    move_id = begin(queues, to="a")

    assert queues(Move("dead", "b", 0, 5)) == {"ok": False, "reason": "under_way", "move_id": str(move_id)}
    assert queues(CancelMove(move_id)) == {"ok": True, "moved": 0}
    assert queues(CancelMove(move_id)) == {"ok": False, "reason": "ended"}
    assert queues(CancelMove(99)) == {"ok": False, "reason": "not_found"}
    queues(MoveOn((Step(move_id, 0, 1), Step(99, 0, 1))))
    assert ready(queues, "dead") == [b"1"]
    assert found(queues, begin(queues, to="b")).state == "completed"


def test_history_of_moves_is_bounded(monkeypatch: pytest.MonkeyPatch):
    """There is a limit per queue and a total limit. Running moves are never evicted."""
    queues = Driver()
    of = queues.machine.store.moves.of
    assert [begin(queues) for _ in range(12)] == [*range(1, 13)]
    assert [each.id for each in of("dead")] == [*range(12, 2, -1)]
    monkeypatch.setattr(moves, "MOVES_MAX", 11)
    put(queues, "a", b"1")
    begin(queues, "a", "z")
    begin(queues, "b")
    assert [each.id for each in of("dead")] == [*range(12, 3, -1)]
    assert [each.id for each in of("a")] == [13]

    monkeypatch.setattr(moves, "MOVES_MAX", 1)
    assert queues(Move("b", "", 0, 5))["reason"] == "quota"


def test_snapshot_without_moves_has_no_move_records():
    """The snapshot must be the same as in releases that had no moves."""
    queues = Driver()
    put(queues, "jobs", b"1")

    assert {record[0] for record in queues.state()} == {"group", "queue", "messages", "order"}


# Comparison with a reference model


class ReferenceQueues:
    """Reference model with a list of (payload, source queue) per queue and a single move out of `dead`."""

    def __init__(self) -> None:
        self.lists: dict[str, list[tuple[bytes, str]]] = {"a": [], "b": [], "dead": []}
        self.to = ""
        #: Number of messages that the move may still transfer, or 0 if no move is running.
        self.left = 0

    def fail(self, queue: str) -> None:
        if self.lists[queue]:
            self.lists["dead"].append((self.lists[queue].pop(0)[0], queue))

    def begin(self, to: str) -> None:
        if not self.left:
            self.to, self.left = to, len(self.lists["dead"])

    def go_on(self, count_max: int) -> None:
        for _ in range(min(count_max, self.left)):
            self.left -= 1
            if not self.lists["dead"] or not (self.to or self.lists["dead"][0][1]):
                self.left = 0
                return
            payload, source = self.lists["dead"].pop(0)
            self.lists[self.to or source].append((payload, ""))


@pytest.mark.parametrize("seed", range(20))
def test_random_moves_match_the_reference_model(seed: int):
    """The run includes snapshot restores and duplicate or late steps."""
    rng = random.Random(seed)
    queues, twin = Driver(), ReferenceQueues()
    for queue in ("a", "b"):
        fail(queues, queue)
    said: list[Any] = []
    for number in range(300):
        kind, queue = rng.random(), rng.choice("ab")
        running = [*queues.machine.store.moves.running()]
        if kind < 0.4:
            name = rng.choice((queue, queue, queue, queue, queue, "dead"))
            put(queues, name, b"%d" % number)
            twin.lists[name].append((b"%d" % number, ""))
        elif kind < 0.6:
            fail_first(queues, queue)
            twin.fail(queue)
        elif kind < 0.7:
            to = rng.choice(("", "", "a"))
            queues(Move("dead", to, 0, number))
            twin.begin(to)
        elif kind < 0.85 and running:
            said.append(MoveOn((Step(running[0].id, running[0].moved, rng.randint(1, 3)),)))
            queues(said[-1])
            twin.go_on(said[-1].steps[0].count_max)
        elif kind < 0.9 and said:
            queues(rng.choice(said))
        elif kind < 0.92 and running:
            queues(CancelMove(running[0].id))
            twin.left = 0
        elif kind < 0.95:
            restored = queues.restored()
            assert restored.state() == queues.state()
            queues = restored
        assert bool(twin.left) == any(queues.machine.store.moves.running())
    assert {name: ready(queues, name) for name in twin.lists} == {
        name: [payload for payload, _ in held] for name, held in twin.lists.items()
    }


def fail_first(queues: Driver, queue: str) -> None:
    for delivery in queues(commands.Dequeue(queue))["messages"]:
        queues(commands.Reject(int(delivery["msg_id"]), delivery["receipt"]))
