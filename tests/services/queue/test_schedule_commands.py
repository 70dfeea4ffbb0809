"""Tests schedules in the state machine, which reads no wall clock and gets all times from commands."""

import random
from typing import Any

from msgspec.structs import replace

from mufakat_server.services.queue.replicated import commands
from mufakat_server.services.queue.schedules import apply as firing
from mufakat_server.services.queue.schedules.commands import Fire, Firing, Schedule, Unschedule
from mufakat_server.services.queue.schedules.state import Scheduled
from tests.services.queue.driver import Driver
from tests.services.tiers import seeds

WEEKLY = Schedule("report", "jobs", b'{"n":1}', 5, 0, 0, "0 8 * * MON", "Europe/Berlin", 0, "last", 100, 200)
RETRY_MS = 9_000


def found(queues: Driver, name: str = "report") -> Scheduled:
    schedule = queues.machine.store.schedules.get(name)
    assert schedule is not None
    return schedule


def fire(queues: Driver, *due: int, next_ms: int = 0, revision: int | None = None) -> int:
    """Applies a `Fire` command and returns the number of messages that it enqueued."""
    before = queues.machine.store.next_id
    named = found(queues).revision if revision is None else revision
    queues(Fire((Firing("report", named, due, 0, max(due), next_ms),), RETRY_MS))
    return queues.machine.store.next_id - before


def test_firing_with_an_outdated_revision_is_ignored(queue):
    """A due time must not fire twice after a failover. A firing computed before a schedule change is ignored too."""
    queue(WEEKLY)
    earlier = found(queue).revision
    assert fire(queue, 200, next_ms=300, revision=earlier) == 1

    assert fire(queue, 200, next_ms=300, revision=earlier) == 0
    queue(replace(WEEKLY, cron="0 9 * * MON", next_ms=250))
    assert fire(queue, 300, next_ms=400, revision=earlier + 1) == 0
    queue(Unschedule("report"))
    queue(WEEKLY)
    assert all(fire(queue, 300, revision=each) == 0 for each in range(found(queue).revision))


def test_declaring_a_schedule_again_keeps_its_progress(queue):
    """A program may declare its schedules at every start. A new payload also keeps the progress."""
    queue(WEEKLY)
    fire(queue, 200, next_ms=300)
    before = found(queue)

    assert queue(replace(WEEKLY, since_ms=250, next_ms=999)) == {"ok": True, "next_ms": 300}
    assert found(queue) == before
    queue(replace(WEEKLY, payload=b"2", since_ms=250, next_ms=999))
    assert (found(queue).settled_ms, found(queue).next_ms, found(queue).fired) == (200, 300, 1)
    queue(replace(WEEKLY, zone="Asia/Jakarta", since_ms=250, next_ms=999))
    assert (found(queue).settled_ms, found(queue).next_ms, found(queue).fired) == (250, 999, 0)


def test_due_time_stays_pending_while_the_queue_is_full(queue):
    """The rejection is counted once, regardless of the number of retries."""
    queue(commands.Configure("jobs", max_messages=1))
    queue(WEEKLY)

    assert fire(queue, 200, 300, next_ms=400) == 1
    assert fire(queue, 300, next_ms=400) == 0
    schedule = found(queue)
    assert (schedule.settled_ms, schedule.next_ms, schedule.last_ms) == (200, RETRY_MS, 300)
    assert (schedule.outcome, schedule.fired, schedule.refused) == ("refused", 1, 1)

    queue(commands.Pop("jobs"))
    assert fire(queue, 300, next_ms=400) == 1
    assert (found(queue).outcome, found(queue).settled_ms, found(queue).refused) == ("fired", 300, 1)


def test_number_and_size_of_schedules_are_limited(queue, monkeypatch):
    """An existing schedule can still be changed at the limit. Deleting a schedule frees its space."""
    monkeypatch.setattr(firing, "SCHEDULES_MAX", 1)
    monkeypatch.setattr(firing, "SCHEDULES_BYTES_MAX", 2_000)
    queue(WEEKLY)

    assert "at most 1 schedules" in queue(replace(WEEKLY, name="other"))["detail"]
    assert "at most 2000 bytes" in queue(replace(WEEKLY, payload=b"1" * 1_200))["detail"]
    assert queue(replace(WEEKLY, payload=b"2"))["ok"]
    assert queue(Unschedule("report")) == {"ok": True, "deleted": True}
    assert queue(Unschedule("report")) == {"ok": True, "deleted": False}
    assert queue.machine.store.schedules.bytes == 0
    assert queue(replace(WEEKLY, name="other"))["ok"]


# Comparison with a reference model


class ReferenceSchedules:
    """Reference model that stores one schedule per name and records the payload of every firing."""

    def __init__(self) -> None:
        self.said: dict[str, Schedule] = {}
        self.settled: dict[str, int] = {}
        self.messages: list[bytes] = []

    def schedule(self, said: Schedule) -> None:
        before = self.said.get(said.name)
        if before is None or (before.cron, before.zone, before.every_ms) != (said.cron, said.zone, said.every_ms):
            self.settled[said.name] = said.since_ms
        self.said[said.name] = said

    def fire(self, name: str, due: tuple[int, ...]) -> None:
        self.messages += [self.said[name].payload for _ in due]
        self.settled[name] = due[-1]


@seeds(4, nightly=16)
def test_random_schedule_commands_match_the_reference_model(seed):
    """The run includes snapshot restores and duplicate or late firings."""
    rng = random.Random(seed)
    queues, twin = Driver(), ReferenceSchedules()
    said_before: list[Any] = []
    for now_ms in range(1_000, 31_000, 100):
        name = rng.choice("abc")
        schedule = queues.machine.store.schedules.get(name)
        kind = rng.random()
        if kind < 0.3:
            payload, cron = b"%d" % rng.randrange(4), rng.choice(("1", "2"))
            said = replace(WEEKLY, name=name, payload=payload, cron=cron, since_ms=now_ms, next_ms=now_ms + 50)
            queues(said)
            twin.schedule(said)
        elif kind < 0.4:
            assert queues(Unschedule(name))["deleted"] == (name in twin.said)
            twin.said.pop(name, None)
        elif kind < 0.8 and schedule is not None:
            due = tuple(range(schedule.settled_ms + 1, now_ms + 1, rng.randint(40, 900)))[-5:]
            if due:
                command = Fire((Firing(name, schedule.revision, due, 0, due[-1], now_ms + 50),), RETRY_MS)
                queues(command)
                said_before.append(command)
                twin.fire(name, due)
        elif said_before:
            queues(rng.choice(said_before))
        if rng.random() < 0.1:
            restored = queues.restored()
            assert restored.state() == queues.state()
            queues = restored
        schedules = queues.machine.store.schedules
        held = {each.said.name: each for each in schedules.named("", "")}
        assert {name: each.said.payload for name, each in held.items()} == {
            name: said.payload for name, said in twin.said.items()
        }
        assert all(each.settled_ms == twin.settled[name] for name, each in held.items())
        assert schedules.bytes == sum(each.counted_bytes for each in held.values())
        assert [each.next_ms for each in schedules.due(1 << 60)] == sorted(each.next_ms for each in held.values())
    delivered = [queues(commands.Pop("jobs"))["item"] for _ in twin.messages]
    assert delivered == twin.messages
