"""Tests schedules in the state machine, which reads no wall clock and gets all times from commands."""

from random import Random

from msgspec.structs import replace

from mufakat_server.services.base.replicated.versions import since
from mufakat_server.services.queue.replicated.model.commands import Configure, Delete, Dequeue, Enqueue, Reject
from mufakat_server.services.queue.replicated.model.jobs import Tracking
from mufakat_server.services.queue.replicated.schedules import apply as firing
from mufakat_server.services.queue.replicated.schedules.commands import Fire, Firing, Schedule, Unschedule
from mufakat_server.services.queue.replicated.schedules.state import Scheduled
from tests.services.queue.driver import Driver

WEEKLY = Schedule("report", "jobs", b'{"n":1}', 5, 0, 0, "0 8 * * MON", "Europe/Berlin", 0, "last", 100, 200)
RETRY_MS = 9_000


def found(queues: Driver, name: str = "report") -> Scheduled:
    schedule = queues.features.schedules.get(name)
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
    queue = queue.restored()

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


def test_no_queue_changes_the_schedule_of_another_queue(queue):
    random, expected = Random(1), {}
    for step in range(300):
        name, sender, payload = random.choice("st"), random.choice("abc"), b"%d" % step
        owner, _ = expected.get(name, (None, None))
        if random.random() < 0.6:
            result = queue(replace(WEEKLY, name=name, queue=sender, payload=payload))
            assert result["ok"] == (owner in (None, sender))
            expected |= {name: (sender, payload)} if result["ok"] else {}
        else:
            assert queue(Unschedule(name, queue=sender)) == {"ok": True, "deleted": owner == sender}
            if owner == sender:
                del expected[name]

        stored = queue.features.schedules.named("", "")
        assert {each.said.name: (each.said.queue, each.said.payload) for each in stored} == expected


def test_only_a_group_or_a_dedup_id_needs_log_version_9():
    assert [since(replace(WEEKLY, **more)) for more in ({}, {"group": "g"}, {"dedup_id": "d"})] == [7, 9, 9]


def test_snapshot_keeps_the_group_the_dedup_id_and_the_skipped_runs(queue):
    """The count remains after the `dedup_id` is removed from the schedule."""
    for more, skipped in (({"group": "g"}, 0), ({"dedup_id": "d"}, 1), ({}, 1)):
        queue(replace(WEEKLY, **more))
        fire(queue, 200, 300)

        assert found(queue).skipped == skipped
        assert found(queue.restored()) == found(queue)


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
    assert (queue.features.schedules.bytes, queue.features.schedules.next_ms()) == (0, None)
    assert queue(replace(WEEKLY, name="other"))["ok"]


def test_run_is_skipped_for_a_kept_id_that_has_outlived_its_queue(queue):
    queue(Configure("jobs", dead_letter_queue="failed"))
    queue(Enqueue("jobs", b"1", dedup_id="weekly", tracking=Tracking(is_kept_id=True)))
    queue(Dequeue("jobs"))
    queue(Reject(1))
    queue(Delete("jobs"))
    queue(replace(WEEKLY, dedup_id="weekly"))

    assert fire(queue, 200, next_ms=300) == 0
    assert found(queue).skipped == 1
