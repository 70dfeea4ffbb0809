"""Tests that an idle queue makes room for a new one at `queues_max`."""

from random import Random

from mufakat_server.services.base.replicated.versions import MAKING_ROOM_SINCE
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    Configure,
    Delete,
    Dequeue,
    Enqueue,
    EnqueueBatch,
    Pop,
    Purge,
    Reject,
)
from mufakat_server.services.queue.replicated.model.limits import ROOM_IDLE_MS
from mufakat_server.services.queue.replicated.model.messages import State
from mufakat_server.services.queue.replicated.model.settings import PLAIN
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn
from mufakat_server.services.queue.replicated.schedules.commands import Schedule, Unschedule
from mufakat_server.services.queue.replicated.sweeps.commands import StartSweep
from tests.services.queue.driver import Driver
from tests.tiers import seeds


def limited(log, queues_max):
    log.machine.limits.set([("queues_max", queues_max)])
    return log


def used_once(queues_max, *names):
    """Returns a log whose queues became empty in this order, a second apart."""
    log = limited(Driver(), queues_max)
    for name in names:
        log(Enqueue(name, b"1"))
    for name in names:
        log(Pop(name), 1_000)
    return log


def names_in(log):
    return sorted(log.machine.store.queues)


def batch(*names):
    return EnqueueBatch(tuple((name, b"1", 0, 0, 0) for name in names))


def test_the_queue_that_has_been_empty_longest_makes_room_after_ten_minutes():
    log = used_once(3, "b", "a", "c")

    assert log(Enqueue("new", b"1"), ROOM_IDLE_MS - 2_001)["reason"] == "quota"
    assert log(Enqueue("new", b"1"), 1)["ok"]
    assert log(Enqueue("newer", b"1"))["reason"] == "quota"
    assert names_in(log) == ["a", "c", "new"]


def test_an_older_log_version_rejects_the_new_queue():
    log = used_once(1, "a")
    log.version = MAKING_ROOM_SINCE - 1

    assert log(Enqueue("new", b"1"), ROOM_IDLE_MS)["reason"] == "quota"


def test_a_command_gets_room_for_all_its_queues_or_deletes_none():
    log = used_once(3, "a", "b", "c")

    assert log(batch("x", "y", "z", "a"), ROOM_IDLE_MS)["reason"] == "quota"
    assert names_in(log) == ["a", "b", "c"]
    assert log(batch("x", "y", "a"))["ok"]
    assert names_in(log) == ["a", "x", "y"]
    assert log.machine.store.queues["a"].counters.enqueued == 2


def test_a_command_that_another_limit_rejects_deletes_no_queue():
    log = used_once(2, "a", "b")
    log.machine.limits.set([("disk_bytes_max", 1 << 20)])

    assert log(Enqueue("new", bytes(2 << 20)), ROOM_IDLE_MS)["reason"] == "quota"
    limited(log, 3)(Enqueue("new", b"1"))

    assert names_in(log) == ["a", "b", "new"]


def test_a_queue_that_was_just_declared_stays():
    log = used_once(1, "a")
    log(Configure("a"), ROOM_IDLE_MS)

    assert log(Enqueue("new", b"1"), ROOM_IDLE_MS - 1)["reason"] == "quota"


def test_the_queue_to_which_a_move_returns_messages_stays():
    log = limited(Driver(), 2)
    for command in (Configure("a", dead_letter_queue="dead"), Enqueue("a", b"1"), Dequeue("a"), Reject(1)):
        log(command)
    log(Configure("a", dead_letter_queue=""))
    assert log(Move("dead", "", 0, 0))["count"] == 1

    assert log(Enqueue("new", b"1"), ROOM_IDLE_MS)["reason"] == "quota"


def test_the_target_of_a_running_move_stays():
    log = used_once(2, "target")
    log(Enqueue("source", b"1"))
    log(Move("source", "target", 0, 0))

    assert log(Enqueue("new", b"1"), ROOM_IDLE_MS)["reason"] == "quota"


def test_above_a_lowered_limit_a_new_queue_replaces_one_queue():
    log = limited(used_once(3, "a", "b", "c"), 1)

    assert log(Enqueue("new", b"1"), ROOM_IDLE_MS)["ok"]
    assert names_in(log) == ["b", "c", "new"]


def idle_by_scan(log):
    """Returns the idle queues, longest empty first, without the index."""
    store = log.machine.store
    named = {each.settings.dead_letter_queue for each in store.queues.values()}
    named |= {each.said.queue for each in log.features.schedules.named("", "")}
    idle = [
        each
        for each in store.queues.values()
        if not len(each) and each.settings == PLAIN and each.name not in named
        if each.dedup is None or each.dedup.window.oldest_ms() is None
    ]
    return [each.name for each in sorted(idle, key=lambda each: (each.empty_since_ms, each.name))]


def random_command(random, store, moves):
    name, other = random.choices("abcdefgh", k=2)
    message_id = random.choice(sorted(each for queue in store.queues.values() for each in queue.in_flight) or [1])
    return random.choice(
        [
            Enqueue(name, b"1", ttl_ms=random.choice([0, 1_000])),
            Enqueue(name, b"1", dedup_id=str(random.random()), until_done=random.random() < 0.3),
            batch(name, name, other),
            *[Pop(name)] * 4,
            Dequeue(name),
            Ack(message_id),
            Reject(message_id),
            Configure(name, paused=random.random() < 0.2, dead_letter_queue=random.choice(["", "", other])),
            *[Purge(name, tuple(State))] * 2,
            StartSweep(Delete.OP, (name, True, 0, 0)),
            Schedule(random.choice("xy"), name, b"1", 0, 0, 0, "", "UTC", 1_000, "last", 1, 2),
            Unschedule(random.choice("xy")),
            Move(name, other, 0, 0),
            MoveOn(tuple((each.id, each.moved, 1) for each in moves.running())),
        ]
    )


@seeds(2, nightly=200)
def test_only_idle_queues_make_room_and_a_restored_replica_agrees(seed):
    random, log, replaced = Random(seed), limited(Driver(), 5), 0
    for _ in range(400):
        store = log.machine.store
        log.advance(random.choice([0, 0, 1_000, ROOM_IDLE_MS // 2]))
        command, twin = random_command(random, store, log.features.moves), limited(log.restored(), 5)
        before = dict(store.queues)
        old = [name for name in idle_by_scan(log) if before[name].empty_since_ms <= log.time_ms - ROOM_IDLE_MS]

        assert (result := log(command)) == twin(command)

        assert log.state() == twin.state()
        for each in (store, twin.machine.store):
            assert each.idle.oldest(5, log.time_ms, ()) == idle_by_scan(log)
        assert len(store.queues) <= 5
        if not isinstance(command, StartSweep):
            gone = {name for name, queue in before.items() if store.queues.get(name) is not queue}
            assert gone <= set(old if result.get("ok") else ())
            replaced += len(gone)
    assert replaced > 0
