"""Compares delivery on generated histories: with its naive twin, between replicas, and between log versions."""

import random

import pytest
from msgspec.structs import replace

from mufakat_server.services.base.replicated.versions import KNOWN, UNORDERED_GROUPS_SINCE
from mufakat_server.services.queue.replicated import machine
from mufakat_server.services.queue.replicated.delivery import group_turns, views
from mufakat_server.services.queue.replicated.indexes import fifo, message_groups
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.events import READY_TOPIC
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step
from tests.services.queue.delivery_twin import DeliveryTwin
from tests.services.queue.driver import Driver
from tests.tiers import seeds

OLD, NEW = UNORDERED_GROUPS_SINCE - 1, KNOWN
QUEUES, GROUPS = ("q1", "q2"), ("", "a", "a", "b", "c")
SETS = (QueueSet.of_prefix("q"), QueueSet.of_list(QUEUES), QueueSet.of_list(QUEUES[::-1], is_strict=True))
IN_FLIGHT_MAX = 7
STEPS = 400


@pytest.fixture(autouse=True)
def small_containers(monkeypatch):
    monkeypatch.setattr(fifo, "CHUNK_IDS", 3)
    monkeypatch.setattr(message_groups, "TUPLE_MAX", 3)


def random_change(rng, concurrencies):
    queue, kind, paused = rng.choice(QUEUES), rng.random(), rng.choice((None, False, False, False, True))
    if kind < 0.15:
        return commands.Configure(queue, paused=paused, concurrency=rng.choice((0, 0, 4)))
    if kind < 0.55:
        return commands.Configure(queue, group_concurrency=rng.choice(concurrencies))
    if kind < 0.7:
        return commands.Configure("q1", dead_letter_queue=rng.choice(("", "", "q2")))
    concurrency = rng.choice((None, *concurrencies))
    return commands.ConfigureGroup(queue, rng.choice(GROUPS[1:]), concurrency, paused=paused, reset=kind > 0.88)


def random_command(rng, store, concurrencies=(0, 1, 1, 2, 3)):
    queue, kind = rng.choice(QUEUES), rng.random()
    running = sorted(each for known in store.queues.values() for each in known.in_flight)
    if kind < 0.3:
        priority, delay_ms = rng.choice((0, 0, 5, 9)), rng.choice((0, 0, 0, 400))
        return commands.Enqueue(queue, b"1", priority, delay_ms, group=rng.choice(GROUPS))
    if kind < 0.42:
        return random_change(rng, concurrencies)
    if kind < 0.45:
        return commands.Cancel((rng.choice((rng.choice(running or [0]), rng.randrange(store.next_id))),))
    if kind < 0.47:
        return commands.Pop(queue)
    if kind < 0.7 or not running:
        options = {"max": rng.choice((1, 1, 2, 5)), "visibility_ms": 1_500, "several": rng.random() < 0.3}
        of_sets = [commands.DequeueFromSet(*each, **options) for each in (SETS[0], *SETS)]
        return rng.choice((commands.Dequeue(queue, **options), commands.Receive(queue, **options), *of_sets))
    message_id, delay_ms = rng.choice(running), rng.choice((0, 0, 200, 900))
    hold = rng.choice(("", "", "", "group" if store.messages[message_id].group else "queue")) if delay_ms else ""
    nack = commands.Nack(message_id, delay_ms=delay_ms, hold=hold, reason=rng.choice(("", "failed")))
    if rng.random() < 0.4 and store.version >= commands.Nack.FIELDS_SINCE["snooze"]:
        nack = replace(nack, unseen=True, snooze=True)
    others = commands.Ack(message_id), commands.Reject(message_id), commands.Extend(message_id, None, 2_000)
    return rng.choice((nack, nack, *others))


def started(version, rng):
    """Returns a driver, and the commands that create its queues."""
    driver = Driver()
    driver.version = version
    driver.machine.limits.set((("in_flight_per_queue_max", IN_FLIGHT_MAX),))
    rates = ({}, {}, {"per_second": 20, "burst": 3}, {"group_per_second": 4, "group_burst": 2})
    first = [commands.Configure(name, max_deliveries=0, **rng.choice(rates)) for name in QUEUES]
    return driver, [*first, commands.Configure("q1", dead_letter_queue="q2")]


def taken_ids(result):
    return [int(each["msg_id"]) for each in result.get("messages", [result] * ("item" in result))]


class Race:
    """Applies each entry to the state machine and to the twin."""

    def __init__(self, real):
        self.real, self.twin = real, DeliveryTwin(real.version, IN_FLIGHT_MAX)
        self.twin.now_ms = real.time_ms
        #: What could not deliver at the last comparison, so its consumers may sleep.
        self._asleep = set()

    def apply(self, command):
        result = self.real(command)
        if isinstance(command, commands.Take):
            assert taken_ids(result) == self.twin.take(command), command
        elif isinstance(command, commands.Enqueue):
            self.twin.enqueue(int(result["msg_id"]), command)
        elif isinstance(command, commands.Cancel):
            self.twin.cancel(*command.msg_ids)
        elif isinstance(command, commands.Configure | commands.ConfigureGroup):
            self.twin.configure(command)
        else:
            self.twin.settle(command)

    def pass_time(self, ms):
        """Like a leader, appends an entry only when the state machine asks for one."""
        until_ms = self.real.time_ms + ms
        while (due_ms := self.real.machine.next_due_ms()) is not None and due_ms <= until_ms:
            self.real.advance(max(due_ms - self.real.time_ms, 0))
            self.twin.advance(self.real.time_ms)
        self.real.time_ms = until_ms
        self.twin.advance(until_ms)

    def compare(self):
        store, ready = self.real.machine.store, set()
        for name in QUEUES:
            places = views.places(store.dispatcher, store.queues[name], None)
            offered = [each.msg_id for each in places if not each.position]
            assert [*store.messages.existing(offered)] == [each.id for each in self.twin.offered(name)]
            assert self.real.machine.has_ready(name) == self.twin.has_ready(name)
            ready |= {(name, None)} if self.twin.has_ready(name) else set()
        for members in SETS:
            names = self.twin.queues_of(commands.DequeueFromSet(*members))
            assert [each.name for each in store.dispatcher.next_queues(members, 9)] == names
            ready |= {(name, members.key) for name in names}
        assert {name for name, _ in ready & self._asleep} <= {
            n for topic, n in self.real.events if topic == READY_TOPIC
        }
        self.real.events.clear()
        self._asleep = {(name, key) for name in QUEUES for key in (None, *(each.key for each in SETS))} - ready


@seeds(6, nightly=300)
def test_delivery_equals_its_naive_twin(seed):
    rng = random.Random(seed)
    real, first = started(OLD, rng)
    race, raised_at = Race(real), rng.randrange(STEPS // 2)
    for command in first:
        race.apply(command)

    for step in range(STEPS):
        if step == raised_at:
            race.real.raise_to(NEW)
            race.pass_time(0)
            race.twin.raise_to(NEW)
        command = random_command(rng, race.real.machine.store)
        # Before the raise, a new reason makes the message forget that it is a dead letter.
        race.apply(replace(command, reason="") if step < raised_at and hasattr(command, "reason") else command)
        race.compare()
        race.pass_time(rng.choice((0, 0, 1, 7, 60, 300)))
        race.compare()
        if rng.random() < 0.05:
            race.real = race.real.restored()

    assert race.real.machine.store.next_receipt > 30


def random_extra(rng, moves):
    """Returns a command that the twin does not know."""
    queue, other = rng.sample(QUEUES, 2)
    steps = [MoveOn((Step(each.id, each.moved, 2),)) for each in moves.running()]
    return rng.choice(
        (
            commands.Configure(queue, group_per_second=rng.choice((0, 0.01, 4))),
            commands.ConfigureGroup(queue, "a", per_second=rng.choice((0, 0.01))),
            commands.Configure(queue, message_ttl_ms=rng.choice((0, 3_000))),
            commands.Redrive(queue),
            *(steps * 3 or [Move(queue, other, 0, 0)]),
        )
    )


def observed(driver):
    """Returns what a replica shows without a log entry."""
    real = driver.machine
    return driver.state(), real.used(), real.store.dispatcher.next_due_ms(), [*map(real.has_ready, (*QUEUES, *SETS))]


@seeds(4, nightly=200)
def test_replica_that_is_restored_at_every_step_equals_the_others(seed, monkeypatch):
    """Each entry does little work, so many commands meet a backlog that is only partly converted."""
    monkeypatch.setattr(group_turns, "RECHECKED_PER_ENTRY_MAX", 1)
    monkeypatch.setattr(machine, "DUE_BEFORE_COMMAND_MAX", 1 + seed % 2)
    monkeypatch.setattr(machine, "EXPIRED_PER_ENTRY_MAX", (1_000, 4)[seed % 3 == 2])
    rng = random.Random(seed)
    running, first = started(OLD, rng)
    for command in first:
        running(command)
    store, raised_at = running.machine.store, rng.randrange(STEPS // 2)

    for step in range(STEPS):
        restored = running.restored()
        if step == raised_at:
            running.raise_to(NEW)
            restored.raise_to(NEW)
        else:
            command = random_extra(rng, running.features.moves) if rng.random() < 0.1 else random_command(rng, store)
            after_ms = rng.choice((0, 0, 1, 7, 60, 300))
            assert restored(command, after_ms) == running(command, after_ms), (step, command)

        assert observed(restored) == observed(running), step
        if step >= raised_at:
            shown = [
                [queries.describe(each.machine.store, name, each.time_ms) for name in QUEUES]
                for each in (running, running.restored())
            ]
            assert shown[0] == shown[1], step


@seeds(3, nightly=100)
def test_groups_with_a_concurrency_of_1_deliver_as_before(seed):
    """The queues have no order, but each group has an exception."""
    rng = random.Random(seed)
    (old, first), (new, _) = started(OLD, rng), started(UNORDERED_GROUPS_SINCE, rng)
    first = [*first[:2], *(commands.Configure(name, group_concurrency=3) for name in QUEUES)]
    first += [commands.ConfigureGroup(name, group, 1) for name in QUEUES for group in GROUPS[1:]]
    for command in first:
        assert old(command) == new(command)

    for _ in range(STEPS):
        command, after_ms = random_command(rng, old.machine.store, (1,)), rng.choice((0, 0, 7, 60, 300))
        is_other_rule = isinstance(command, commands.Extend) or getattr(command, "dead_letter_queue", "")
        if not is_other_rule and not getattr(command, "reset", False):
            assert old(command, after_ms) == new(command, after_ms), command
