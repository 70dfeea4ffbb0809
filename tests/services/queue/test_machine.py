"""Tests the queue limits and the bounded work per log entry. `test_machine_random` covers command semantics."""

import pytest

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.queue.replicated.model.commands import (
    Configure,
    Delete,
    Dequeue,
    Enqueue,
    EnqueueBatch,
    Pop,
    Purge,
    Redrive,
    Reject,
)
from mufakat_server.services.queue.replicated.model.events import READY_TOPIC
from mufakat_server.services.queue.replicated.model.limits import IDLE_MS
from mufakat_server.services.queue.replicated.model.messages import DEAD, DELAYED, READY
from mufakat_server.services.queue.replicated.model.settings import QueueSettings
from tests.services.queue.driver import Driver

HOUR_MS = 3_600_000
ALL_BUT_IN_FLIGHT = (READY, DELAYED, DEAD)


def put(driver: Driver, count: int, queue: str = "q", payload: bytes = b"1") -> None:
    driver(EnqueueBatch(((queue, payload, 0, 0, 0),) * count))


def full(count: int, ttl_ms: int = 0) -> QueueMachine:
    """Returns a state machine with `count` messages in the queue `q`."""
    machine = QueueMachine()
    machine.apply(ApplyContext(1, 1), EnqueueBatch((("q", b"1", 0, 0, ttl_ms),) * count))
    return machine


def dead_letter(driver: Driver, count: int, queue: str = "q", payload: bytes = b"1") -> list[int]:
    """Creates dead letters by enqueuing, delivering and rejecting messages. Returns their ids."""
    put(driver, count, queue, payload)
    ids = [int(message["msg_id"]) for message in driver(Dequeue(queue, count))["messages"]]
    for message_id in ids:
        driver(Reject(message_id))
    return ids


def dead(driver: Driver, queue: str = "q") -> list[int]:
    return list(driver.machine.store.queues[queue].dead)


def taken(driver: Driver, count: int = 10) -> list[bytes]:
    return [message["payload"] for message in driver(Dequeue("q", count))["messages"]]


class TestLimits:
    def test_command_over_a_limit_is_rejected_and_changes_nothing(self, queue):
        """Covers all message, byte, queue count and in-flight limits. A batch is rejected as a whole."""
        queue(Configure("few", max_messages=1))
        queue(Configure("small", max_bytes=303))
        queue(Enqueue("few", b"1"))
        before = queue.state()
        queue.machine.limits.set([("queues_max", 2), ("in_flight_per_queue_max", 0)])

        answers = [
            queue(command)
            for command in (
                Enqueue("few", b"2"),
                Enqueue("small", b"1234"),
                Enqueue("third", b""),
                Dequeue("few"),
                EnqueueBatch((("small", b"1", 0, 0, 0), ("few", b"2", 0, 0, 0))),
                Configure("third"),
            )
        ]
        queue.machine.limits.set([("bytes_max", 301), ("memory_bytes_max", 1 << 20)])
        answers.append(queue(Enqueue("small", b"12")))

        assert [answer["reason"] for answer in answers] == ["quota"] * 7
        assert queue.state() == before
        assert queue(Enqueue("small", b"1"))["ok"]

    def test_dead_letters_do_not_count_against_the_queue_limits(self, queue):
        """Otherwise the queue could stay full, because producers and consumers cannot remove dead letters."""
        queue(Configure("q", max_messages=2, max_bytes=602))
        dead_letter(queue, 2)

        answers = [queue(Enqueue("q", b"1")) for _ in range(3)]

        assert [answer["ok"] for answer in answers] == [True, True, False]
        assert "purge" in answers[2]["detail"]
        assert "max_messages" in answers[2]["detail"]

    @pytest.mark.parametrize(("version", "limit"), [(18, None), (19, 800)])
    def test_total_dead_letter_limit_evicts_from_the_queue_with_the_most(self, queue, version, limit):
        """Older log versions also limit the dead letters to half of `bytes_max`."""
        queue.version = version
        queue.machine.limits.set([("bytes_max", 4 * 400), ("dead_bytes_max", limit)])
        first = dead_letter(queue, 2, "a", b"x" * 100)
        other = dead_letter(queue, 1, "b", b"x" * 100)
        assert queue.machine.next_due_ms() == queue.time_ms

        queue.advance(0)

        assert (dead(queue, "a"), dead(queue, "b")) == (first[1:], other)
        assert queue.machine.used()["dead_bytes_max"] == 800
        assert [queue(Enqueue("c", b"x" * 100))["ok"] for _ in range(3)] == [True, True, False]
        assert queue.machine.next_due_ms() != queue.time_ms


class TestWorkPerEntry:
    """A large amount of due work must not block the node, so it is spread over several entries."""

    def test_delivered_bytes_are_bounded(self, queue, monkeypatch):
        """The remaining messages stay ready. At least one message is always delivered."""
        monkeypatch.setattr("mufakat_server.services.queue.replicated.life_cycle.dequeuing.DELIVERY_BYTES_MAX", 10)
        for payload in (b"x" * 50, b"y" * 6, b"z" * 6, b"!" * 6):
            queue(Enqueue("q", payload))

        assert [len(taken(queue)) for _ in range(3)] == [1, 2, 1]

    @pytest.mark.parametrize(("ttl_ms", "most", "dropped"), [(0, 9, 5), (10, 9, 5), (0, 2, 4)])
    def test_dropping_expired_messages_counts_as_work(self, queue, monkeypatch, ttl_ms, most, dropped):
        """Otherwise many such entries in one turn could block a node until its peers consider it dead."""
        monkeypatch.setattr("mufakat_server.services.queue.replicated.machine.DUE_PER_ENTRY_MAX", most)
        for _ in range(5):
            queue(Enqueue("q", b"old", ttl_ms=ttl_ms))
        queue(Configure("q", message_ttl_ms=10))
        context = ApplyContext(queue.index + 1, queue.time_ms + 10)

        queue.machine.apply(context, Dequeue("q"))

        assert context.work == dropped

    def test_lowered_dead_letter_limit_is_reached_in_steps(self, queue, monkeypatch):
        """`next_due_ms` stays due until the limit is reached."""
        monkeypatch.setattr("mufakat_server.services.queue.replicated.machine.DUE_PER_ENTRY_MAX", 3)
        ids = dead_letter(queue, 8)
        queue(Configure("q", max_dead=1))
        left = []

        while (queue.machine.next_due_ms() or queue.time_ms + 1) <= queue.time_ms:
            queue.advance(0)
            left.append(dead(queue))

        assert left == [ids[3:], ids[6:], ids[7:]]

    def test_messages_expired_by_a_lowered_ttl_are_dropped_in_steps(self, queue, monkeypatch):
        """A dequeue never delivers an expired message, and it drops only a bounded number of them."""
        put(queue, 20)
        queue.advance(1_000)
        queue(Enqueue("q", b"new"))
        monkeypatch.setattr("mufakat_server.services.queue.replicated.machine.DUE_PER_ENTRY_MAX", 3)

        queue(Configure("q", message_ttl_ms=1_000))
        steps = []
        while (given := taken(queue)) == []:
            steps.append(queue.machine.store.queues["q"].counters.expired)
            assert queue.machine.next_due_ms() <= queue.time_ms

        assert given == [b"new"]
        assert steps == [6, 12, 18]


class TestBounds:
    """Each entry does a bounded amount of work. Older log versions keep their original bounds."""

    @pytest.mark.parametrize(("version", "counts"), [(7, [2_000, 1_000]), (8, [1_000, 1_000, 1_000])])
    def test_a_purge_takes_several_entries(self, version, counts):
        machine, answer, purged = full(3_000), {"more": True}, []
        while answer["more"]:
            context = ApplyContext(10 + len(purged), 1, version=version)
            answer = machine.apply(context, Purge("q", ALL_BUT_IN_FLIGHT, after_id=answer.get("after_id", 0)))
            purged.append(answer["purged"])

        assert purged == counts

    @pytest.mark.parametrize(("version", "alone", "with_command"), [(7, 2_000, 2_000), (8, 400, 100)])
    def test_simultaneous_deadlines_are_spread_over_several_entries(self, version, alone, with_command):
        """An entry with a command handles fewer deadlines, because a client is waiting for the result."""
        for expired, command in ((alone, None), (with_command, Pop("another"))):
            machine = full(3_000, ttl_ms=10)
            context = ApplyContext(10, 1_000, version=version)
            machine.advance(context) if command is None else machine.apply(context, command)

            assert machine.store.queues["q"].counters.expired == context.work == expired
            assert machine.next_due_ms() <= context.time_ms

    def test_commands_in_one_entry_share_the_budget_for_expired_messages(self):
        """Before log version 8, each command had the full budget."""
        machine = full(4_000)
        machine.store.set(machine.store.queues["q"], QueueSettings(message_ttl_ms=10))

        for part in range(3):
            context = ApplyContext(10, 1_000, version=8, part=part)
            assert machine.apply(context, Pop("q", waits=True)) == {"waiting": True}

        assert machine.store.queues["q"].counters.expired == 1_000 + 2

    def test_a_request_for_many_messages_has_its_own_entry(self, queue):
        assert [queue.machine.can_batch(Dequeue("q", count)) for count in (1, 100, 101)] == [True, True, False]
        assert not queue.machine.can_batch(Purge("q", ALL_BUT_IN_FLIGHT))


class TestSweeps:
    """Redrive, purge and delete resume where the previous entry stopped, and they skip newer messages."""

    @pytest.fixture(autouse=True)
    def few(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("mufakat_server.services.queue.replicated.sweeps.scanning.SWEEP_PER_ENTRY_MAX", 2)
        monkeypatch.setattr("mufakat_server.services.queue.replicated.sweeps.scanning.SCANNED_PER_ENTRY_MAX", 3)

    def test_redrive_resumes_and_skips_newer_dead_letters(self, queue):
        dead_letter(queue, 3)

        first = queue(Redrive("q"))
        put(queue, 1, payload=b"late")
        taken(queue)
        queue(Reject(4))
        second = queue(Redrive("q", first["before_id"]))

        assert [(each["moved"], each["more"]) for each in (first, second)] == [(2, True), (1, False)]
        assert dead(queue) == [4]

    def test_purge_resumes_and_skips_newer_messages(self, queue):
        """The purge does not touch in-flight messages or other queues."""
        dead_letter(queue, 1)
        put(queue, 1, payload=b"in flight")
        taken(queue)
        put(queue, 7, "other")
        queue(EnqueueBatch((("q", b"1", 9, 0, 0), ("q", b"1", 0, 9_000, 0), ("q", b"1", 0, 0, 0))))
        command, purged = Purge("q", ALL_BUT_IN_FLIGHT), []

        while True:
            answer = queue(command)
            purged.append(answer["purged"])
            if not answer["more"]:
                break
            command = Purge("q", ALL_BUT_IN_FLIGHT, answer["before_id"], answer["after_id"])
            queue(Enqueue("q", b"new", 9))

        kept = [message for _, message in queue.machine.store.messages.items()]
        assert (sum(purged), max(purged)) == (4, 2)
        assert [each.payload for each in kept if each.queue == "q"] == [b"in flight", *[b"new"] * (len(purged) - 1)]
        assert len([each for each in kept if each.queue == "other"]) == 7
        assert queue(Purge("q", (DELAYED,)))["more"] is False, "the scan stops if no message can match"

    def test_delete_resumes_and_skips_newer_messages(self, queue):
        """Newer messages belong to a new queue of the same name. Only the first entry checks for in-flight
        messages, so a later delivery does not stop the delete."""
        put(queue, 5)
        queue(Configure("q", paused=True))
        first = queue(Delete("q"))
        queue(Configure("q", paused=False))
        taken(queue, 1)
        queue(Configure("q", paused=True))
        put(queue, 1, payload=b"new")
        command = Delete("q", False, first["before_id"], first["after_id"])
        while (answer := queue(command))["more"]:
            command = Delete("q", False, answer["before_id"], answer["after_id"])

        held = queue.machine.store.queues["q"]
        assert (held.settings.paused, held.counters.enqueued, held.counters.purged) == (False, 1, 0)
        assert queue.events[-1] == (READY_TOPIC, "q")
        assert queue(Pop("q"))["item"] == b"new"


class TestIdleQueues:
    def test_empty_idle_queue_is_removed(self, queue):
        """The first entry of each hour removes queues that have been empty for a day, also on a restored replica."""
        queue(Enqueue("q", b"1"))
        queue.advance(IDLE_MS)
        queue(Pop("q"))
        queue.advance(IDLE_MS - 1)
        kept = list(queue.machine.store.queues)
        twin = queue.restored()

        for driver in (queue, twin):
            driver(Dequeue("q"))
            driver.advance(HOUR_MS)

        assert kept == ["q"]
        assert queue.machine.store.queues == twin.machine.store.queues == {}

    def test_many_queues_are_removed_in_steps(self, queue, monkeypatch):
        """A replica that is restored between the entries behaves the same."""
        monkeypatch.setattr("mufakat_server.services.queue.replicated.machine.FORGOTTEN_PER_ENTRY_MAX", 2)
        for name in "abcde":
            queue(Enqueue(name, b"1"))
            queue(Pop(name))
        queue.advance(IDLE_MS + HOUR_MS)
        twin = queue.restored()
        left = []

        for driver in (queue, twin):
            for _ in range(3):
                left.append("".join(driver.machine.store.queues))
                driver.advance(0)

        assert left == ["cde", "e", ""] * 2
        assert queue.state() == twin.state()

    def test_used_or_configured_queue_is_not_removed(self, queue):
        put(queue, 1, "ready")
        dead_letter(queue, 1, "dead")
        queue(Configure("configured", max_deliveries=3))
        queue(Configure("source", dead_letter_queue="target"))
        queue(Configure("plain"))
        put(queue, 1, "busy")
        queue.advance(2 * IDLE_MS)
        queue(Pop("busy"))

        queue.advance(HOUR_MS)

        assert set(queue.machine.store.queues) == {"ready", "dead", "configured", "source", "target", "busy"}
