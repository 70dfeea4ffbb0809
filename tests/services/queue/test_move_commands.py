"""Tests moves in the state machine. A move transfers messages from one queue to another in steps."""

import random
from typing import Any

from mufakat_server.services.queue.moves import state as moves
from mufakat_server.services.queue.moves.commands import CancelMove, Move, MoveOn, Step
from mufakat_server.services.queue.moves.state import MoveRecord
from mufakat_server.services.queue.replicated import commands
from tests.services.queue.driver import Driver
from tests.services.tiers import seeds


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


def fail_first(queues: Driver, queue: str) -> None:
    for delivery in queues(commands.Dequeue(queue))["messages"]:
        queues(commands.Reject(int(delivery["msg_id"]), delivery["receipt"], "no such address"))


def fail(queues: Driver, queue: str, *payloads: bytes) -> None:
    """Enqueues and rejects messages in `queue`, so that they end up in the dead letter queue `dead`."""
    queues(commands.Configure("dead"))
    queues(commands.Configure(queue, dead_letter_queue="dead"))
    put(queues, queue, *payloads)
    for _ in payloads:
        fail_first(queues, queue)


def test_dead_letters_return_to_their_source_queues(queue):
    """The move clears their delivery count and failure details."""
    fail(queue, "a", b"1", b"2")
    fail(queue, "b", b"3")

    move_id = begin(queue)
    assert go_on(queue, move_id, 2) == ("running", 2, None)
    queue = queue.restored()
    assert go_on(queue, move_id) == ("completed", 3, None)

    (first, second) = queue(commands.Dequeue("a", 9))["messages"]
    assert [(each["payload"], each["delivery"]) for each in (first, second)] == [(b"1", 1), (b"2", 1)]
    assert ready(queue, "b") == [b"3"]
    assert queue.machine.store.messages.get(int(first["msg_id"])).details is None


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
    """One step can move whole message groups, alternating between them. Messages behind an in-flight message stay."""
    put(queue, "dead", b"1", b"2", b"3", group="g")
    put(queue, "dead", b"4", b"5", group="h")
    (delivery,) = queue(commands.Dequeue("dead"))["messages"]

    assert go_on(queue, begin(queue, to="a")) == ("completed", 2, None)
    queue(commands.Nack(int(delivery["msg_id"])))
    assert go_on(queue, begin(queue, to="a")) == ("completed", 3, None)

    assert ready(queue.restored(), "a") == [b"4", b"1", b"5", b"2", b"3"]


def test_expired_message_is_not_moved(queue):
    """For a moved message, the TTL of the target queue counts from the time of the move."""
    queue(commands.Configure("a", message_ttl_ms=1_000))
    put(queue, "dead", b"1")
    queue.apply(commands.Enqueue("dead", b"2"), 5_000)
    move_id = begin(queue, to="a")
    # Simulate an expired message that was not dropped yet because too many other messages were due.
    queue.machine.store.queues["dead"].settings = queue.machine.store.queues["a"].settings

    assert go_on(queue, move_id) == ("running", 1, None)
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
    assert queue(CancelMove(99)) == {"ok": False, "reason": "not_found"}
    queue(MoveOn((Step(move_id, 0, 1), Step(99, 0, 1))))
    assert ready(queue, "dead") == [b"1"]
    assert found(queue, begin(queue, to="b")).state == "completed"


def test_history_of_moves_is_bounded(queue, monkeypatch):
    """There is a limit per queue and a total limit. Running moves are never evicted."""
    of = queue.machine.store.moves.of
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


@seeds(8, nightly=12)
def test_random_moves_match_the_reference_model(seed):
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
