"""Checks with generated histories that no delivery limit is exceeded, and that no allowed message waits."""

import random
from itertools import product

import pytest

from mufakat_server.services.queue.replicated.delivery import group_turns
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.events import READY_TOPIC
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from tests.services.queue.driver import Driver
from tests.services.queue.limits_model import LimitsModel
from tests.tiers import seeds

QUEUES, GROUPS = ("q1", "q2"), ("", "a", "b", "c")
SCOPES = tuple(product(QUEUES, GROUPS))
SETS = (QueueSet.of_prefix("q"), QueueSet.of_list(QUEUES), QueueSet.of_list(QUEUES, is_strict=True))


def random_limits(rng, prefix=""):
    choices = {"concurrency": (0, 1, 2, 3, 5), "per_second": (0, 0, 0.5, 3, 15, 200), "burst": (0, 0, 1, 4)}
    return {prefix + name: rng.choice(values) for name, values in choices.items() if rng.random() < 0.5}


def random_change(rng):
    queue, kind, paused = rng.choice(QUEUES), rng.random(), rng.choice((None, None, False, False, True))
    if kind < 0.25:
        return commands.Configure(queue, paused=paused, **random_limits(rng))
    if kind < 0.55:
        return commands.Configure(queue, **random_limits(rng, "group_"))
    if kind < 0.8:
        return commands.ConfigureGroup(queue, rng.choice(GROUPS[1:]), paused=paused, **random_limits(rng))
    if kind < 0.95:
        return commands.ConfigureGroup(queue, rng.choice(GROUPS[1:]), reset=True)
    return rng.choice((commands.Delete(queue, force=True), commands.Purge(queue, (0,)), commands.Redrive(queue)))


def random_command(rng, store):
    queue, kind = rng.choice(QUEUES), rng.random()
    message_id = rng.choice(sorted(each for known in store.queues.values() for each in known.in_flight) or [0])
    options = {
        "max": rng.choice((1, 1, 3, 9)),
        "visibility_ms": rng.choice((300, 3_000)),
        "several": rng.random() < 0.3,
    }
    if kind < 0.3:
        delay_ms, priority = rng.choice((0, 0, 0, 400)), rng.choice((0, 0, 0, 5))
        return commands.Enqueue(queue, b"1", priority, delay_ms, group=rng.choice(GROUPS))
    if kind < 0.58:
        of_set = commands.DequeueFromSet(*rng.choice(SETS), **options)
        return rng.choice((commands.Dequeue(queue, **options), commands.Receive(queue, **options), of_set, of_set))
    if kind < 0.62:
        return commands.Pop(queue)
    if kind < 0.78:
        return commands.Ack(message_id)
    if kind < 0.82:
        return commands.Cancel((rng.choice(sorted(id for id, _ in store.messages.items()) or [0]),))
    if kind < 0.92:
        delay_ms = rng.choice((0, 0, 200, 900))
        return rng.choice((commands.Nack, commands.Nack, commands.Reject))(
            message_id, delay_ms=delay_ms, hold=rng.choice(("", "group", "queue")) if delay_ms else ""
        )
    return random_change(rng)


def is_waiting_for_rate(store, queue, group, now_ms):
    ready = queue.groups and queue.groups.ready_of(group)
    return (
        bool(ready)
        and not ready.active
        and store.dispatcher.limiter.obstacle_of(queue, group, now_ms) == "per_second"
    )


class History:
    """Applies each entry to a replica that keeps running, and to one that is often restored from a snapshot."""

    def __init__(self):
        self.real, self.restored, self.model = Driver(), Driver(), LimitsModel(SCOPES)
        self.store = self.real.machine.store
        #: The queues whose consumers sleep, because they have found nothing and got no event since.
        self.asleep = set()
        self.obstacles = set()

    def pass_time(self, ms):
        """Like a leader, appends an entry only when the state machine asks for one."""
        until_ms = self.real.time_ms + ms
        while (due_ms := self.real.machine.next_due_ms()) is not None and due_ms <= until_ms:
            after_ms = max(due_ms - self.real.time_ms, 0)
            self.real.advance(after_ms)
            self.restored.advance(after_ms)
        self.real.time_ms = self.restored.time_ms = until_ms

    def apply(self, command):
        answer = self.real(command)
        assert answer == self.restored(command), command
        assert self.model.judge(command, answer, self.store) is None

    def check_waiting(self):
        machine, now_ms = self.real.machine, self.real.time_ms
        self.asleep -= {name for topic, name in self.real.events if topic == READY_TOPIC}
        self.real.events.clear()
        ready = {name for name in QUEUES if machine.has_ready(name)}
        assert ready.issuperset(self.model.allowed(self.store, now_ms))
        assert not ready & self.asleep
        assert all(machine.has_ready(each) == bool(ready) for each in SETS)
        self.asleep = set(QUEUES) - ready
        self.obstacles.update(self.model.obstacles(self.store, now_ms))
        for queue in self.store.queues.values():
            shown = queries.describe(self.store, queue.name, now_ms).groups_waiting_for_rate
            assert shown == sum(is_waiting_for_rate(self.store, queue, group, now_ms) for group in GROUPS[1:])


@pytest.mark.long
@seeds(3, nightly=200)
def test_limits_hold_in_both_directions(seed, monkeypatch):
    monkeypatch.setattr(group_turns, "RECHECKED_PER_ENTRY_MAX", (2, 2_000)[seed % 2])
    rng, history = random.Random(seed), History()

    for step in range(700):
        history.apply(random_command(rng, history.store))
        history.pass_time(0)
        history.check_waiting()
        history.pass_time(rng.choice((0, 0, 1, 7, 60, 300)))
        history.check_waiting()
        if step % 7 == 0:
            assert history.real.state() == history.restored.state()
            assert history.real.machine.used() == history.restored.machine.used()
            history.restored = history.restored.restored()

    assert len(history.obstacles) >= 5


@pytest.mark.long
def test_an_allowed_queue_delivers():
    """`has_ready` in the test above is only a promise. This shows that a dequeue keeps it."""
    rng, history, kept = random.Random(0), History(), 0

    for _ in range(1_000):
        history.apply(random_command(rng, history.store))
        history.pass_time(rng.choice((0, 7, 60)))
        for name in history.model.allowed(history.store, history.real.time_ms):
            before = history.store.next_receipt
            history.apply(commands.Dequeue(name))
            assert history.store.next_receipt == before + 1
            kept += 1

    assert kept > 50
