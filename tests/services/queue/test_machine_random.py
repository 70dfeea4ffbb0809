"""Compares the queue state machine with a reference model on random commands, including snapshot restores."""

import hashlib
import random
from collections import Counter
from itertools import product
from typing import Any

from mufakat_server.common.structures import large_dict
from mufakat_server.services.queue.replicated import commands, message_groups, queries, restoring
from mufakat_server.services.queue.replicated.events import DATES_TOPIC
from mufakat_server.services.queue.replicated.messages import State
from tests.services.queue.driver import Driver
from tests.services.queue.reference_model import ReferenceQueues
from tests.tiers import seeds

QUEUES = ("orders.fifo", "mail", "ünïcode")
#: This queue receives only dead letters. The test may give it small limits, so it can be full.
FAILED = "failed"
#: Fixed delays, so that several messages have the same delay.
DELAYS_MS = (1_000, 4_000)
WALL_MS = 1_797_796_800_000
REASONS = ("", "no such address", "zu spät")
#: Pairs of consumer name and node. The first consumer is anonymous.
CONSUMERS = (("", ""), ("worker-1", "node1"), ("worker-1", "node2"), ("wörker", "node2"))


def random_command(rng: random.Random, delivered: list[tuple[int, str]], next_id: int) -> Any:
    """Returns a random command. Acks and nacks usually refer to a real delivery, which may have ended."""
    queue = rng.choice(QUEUES)
    any_queue = rng.choice((*QUEUES, FAILED))
    message_id, receipt = rng.randint(0, next_id + 1), "0"
    if delivered and rng.random() < 0.9:
        message_id, receipt = rng.choice(delivered[-12:])
    named = rng.choice((None, receipt, receipt))
    kind = rng.random()
    if kind < 0.36:
        return commands.Enqueue(queue, *random_message(rng), *random_more(rng), random_date(rng))
    if kind < 0.39:
        batch = tuple((rng.choice(QUEUES), *random_message(rng)) for _ in range(rng.randint(1, 9)))
        more = tuple(random_more(rng) for _ in batch) if rng.random() < 0.7 else ()
        dates_ms = tuple(random_date(rng) for _ in batch) if rng.random() < 0.5 else ()
        if more and rng.random() < 0.5:
            return commands.AckThen(message_id, named, batch, more, dates_ms)
        return commands.EnqueueBatch(batch, more, dates_ms=dates_ms)
    if kind < 0.42:
        return commands.ReachDate(WALL_MS + rng.randint(0, 9))
    if kind < 0.62:
        consumer, node = rng.choice(CONSUMERS)
        count, visibility_ms = rng.choice((1, 1, 3)), rng.choice((0, 500, 1500, 4000))
        several, wall_ms = rng.random() < 0.5, rng.choice((0, 0, rng.randint(1, 10**13)))
        dequeue = rng.choice((commands.Dequeue, commands.Dequeue, commands.Receive))
        return dequeue(any_queue, count, visibility_ms, False, consumer, node, several, wall_ms)
    if kind < 0.68:
        return commands.Pop(any_queue)
    if kind < 0.78:
        return commands.Ack(message_id, named)
    if kind < 0.79:
        return commands.AckBatch(((message_id, named), *delivered[-3:-1]))
    if kind < 0.80:
        return commands.GiveBack(tuple(delivered[-5:]), rng.random() < 0.5)
    if kind < 0.90:
        delay_ms, unseen = rng.choice((0, 0, 700, 3000)), rng.random() < 0.2
        return commands.Nack(message_id, named, delay_ms, unseen, rng.choice(REASONS))
    if kind < 0.92:
        return commands.Cancel((message_id, rng.randint(0, next_id + 1)))
    if kind < 0.93:
        return commands.ChangeDelay(queue, rng.choice(DELAYS_MS), rng.choice((0, *DELAYS_MS)))
    if kind < 0.95:
        return commands.Extend(message_id, named, rng.choice((100, 2000, 9000)))
    if kind < 0.965:
        return commands.Reject(message_id, named, rng.choice(REASONS))
    if kind < 0.975:
        return commands.Redrive(any_queue, ids=rng.choice(((), (message_id, 0, message_id, message_id + 1))))
    if kind < 0.98:
        return random_dead_letter_settings(rng)
    if kind < 0.99:
        return random_settings(rng, queue)
    if kind < 0.997:
        states = rng.choice(((0, 1, 3), (0,), (1,), (2,), (3,)))
        return commands.Purge(any_queue, states)
    return commands.Delete(any_queue, rng.random() < 0.5)


def random_dead_letter_settings(rng: random.Random) -> commands.Configure:
    messages_max, bytes_max = rng.choice((None, 0, 2, 50)), rng.choice((None, 900, 1 << 20))
    dead_letter_queue = rng.choice((None, "", *QUEUES))
    return commands.Configure(
        FAILED,
        max_messages=messages_max,
        max_bytes=bytes_max,
        max_deliveries=2,
        dead_letter_queue=dead_letter_queue,
    )


def random_settings(rng: random.Random, queue: str) -> commands.Configure:
    return commands.Configure(
        queue,
        visibility_ms=rng.choice((None, None, 800)),
        max_deliveries=rng.choice((None, 0, 2, 20)),
        paused=rng.choice((None, False, False, True)),
        message_ttl_ms=rng.choice((None, 0, 900, 6000)),
        max_dead=rng.choice((None, 0, 2, 50)),
        max_dead_bytes=rng.choice((None, 700, 1 << 20)),
        dead_ttl_ms=rng.choice((None, 0, 4000)),
        retry_ms=rng.choice((None, 0, 0, 100)),
        retry_factor=rng.choice((None, 1, 3)),
        retry_ms_max=rng.choice((None, 800)),
        dedup_window_ms=rng.choice((None, 1000, 5000)),
        dead_letter_queue=rng.choice((None, "", FAILED, FAILED, *QUEUES)),
    )


def random_message(rng: random.Random) -> tuple[bytes, int, int, int]:
    """Returns a random payload, priority, delay and TTL."""
    delay_ms = rng.choice((0, 0, 0, rng.choice((rng.randint(1, 5000), *DELAYS_MS))))
    ttl_ms = rng.choice((0, 0, 0, rng.randint(1, 8000)))
    return b'{"n":%d}' % rng.randint(0, 10**9), rng.choice((0, 0, 0, 5, 9)), delay_ms, ttl_ms


def random_date(rng: random.Random) -> int:
    """Returns a random date, or 0 (no date) for most messages."""
    return WALL_MS + rng.randint(0, 9) if rng.random() < 0.15 else 0


def random_more(rng: random.Random) -> tuple[str, str, bool, bytes]:
    """Returns a random message group, `dedup_id`, `until_done` flag and headers."""
    group, dedup_id = rng.choice(("", "", "a", "b", "gröup")), rng.choice(("", "", "", "1", "2", "drei"))
    return group, dedup_id, rng.random() < 0.5, rng.choice((b"", b"", b'{"to":"x"}'))


def note_deliveries(answer: dict[str, Any], delivered: list[tuple[int, str]]) -> None:
    for message in answer.get("messages", ()):
        delivered.append((int(message["msg_id"]), message["receipt"]))


def ids_in(driver: Driver, queue: str, state: State) -> list[int]:
    """Returns the ids of the real messages in `state`, in the format of `ReferenceQueues.ids`."""
    held = driver.machine.store.queues.get(queue)
    if held is None:
        return []
    if state is State.READY:
        ids = (message_id for lane in held.lanes for message_id in lane.ids())
        return [message_id for message_id in ids if message_id in driver.machine.store.messages]
    return sorted({State.IN_FLIGHT: held.in_flight, State.DELAYED: held.delayed, State.DEAD: held.dead}[state])


def consumers_in(driver: Driver) -> dict[int, tuple[str, str] | None]:
    """Returns the consumer of each message, in the format of `ReferenceQueues.consumers`."""
    messages = driver.machine.store.messages.items()
    return {id: (each.consumer.name, each.consumer.node) if each.consumer else None for id, each in messages}


def first_deliveries_in(driver: Driver) -> dict[int, int]:
    """Returns the time of the first delivery for each message that has recorded it."""
    messages = driver.machine.store.messages.items()
    return {id: each.details.first_ms for id, each in messages if each.details and each.details.first_ms}


def assert_balanced(driver: Driver, queue: str) -> None:
    """Asserts that every enqueued message is either still stored or counted as removed exactly once."""
    held = driver.machine.store.queues.get(queue)
    if held is not None:
        counters = held.counters
        ended = counters.acknowledged + counters.expired + counters.dead_dropped + counters.purged + counters.moved
        assert counters.enqueued == len(held) + ended
    store = driver.machine.store
    found = [each for _, each in store.messages.items() if each.details and each.state != State.DEAD]
    assert store.by_source == dict(Counter((m.details.source, m.queue) for m in found if m.details.source))


def assert_groups_in_order(driver: Driver, twin: ReferenceQueues, queue: str) -> None:
    """Asserts that the state machine and the model agree on the messages that are blocked by their message group."""
    held = driver.machine.store.queues.get(queue)
    waiting = [] if held is None or held.groups is None else list(held.groups.waiting)
    ready = {m["id"]: m for m in twin.messages if m["queue"] == queue and m["state"] == "ready"}
    assert waiting == sorted(message["position"] for message in ready.values() if not message["in_line"])
    assert held is None or held.held_up == len(waiting)


@seeds(12, nightly=12)
def test_state_machine_matches_the_reference_model(seed, monkeypatch):
    """All results, queue contents and pages of `peek` must be equal, also after time jumps and snapshot restores."""
    if seed % 3 == 0:
        # Use the code paths for large message groups and for many message groups.
        monkeypatch.setattr(message_groups, "TUPLE_MAX", 1)
        monkeypatch.setattr(message_groups, "UNSORTED_MAX", 1)
        monkeypatch.setattr(large_dict, "SMALL_MAX", 1)
        monkeypatch.setattr(restoring, "GROUPS_MAX", 1)
    rng = random.Random(seed)
    real, twin = Driver(), ReferenceQueues()
    real.joins = seed % 2 == 1
    delivered: list[tuple[int, str]] = []
    #: Number of messages announced to waiting consumers, by topic.
    told: Counter[str] = Counter()
    for queue in QUEUES[: seed % 4]:
        configured = commands.Configure(queue, max_deliveries=2, dead_letter_queue=FAILED)
        assert real(configured) == twin.apply(real.time_ms, configured)

    for step in range(700):
        if rng.random() < 0.3:
            real.advance(rng.choice((1, 200, 1024, 3000)))
            twin.advance(real.time_ms)
            # A message that reaches the head of the queue in one entry is checked for expiry by the next entry.
            real.advance(0)
            twin.advance(real.time_ms)
            while (due_ms := real.machine.next_due_ms()) is not None and due_ms <= real.time_ms:
                real.advance(0)
                twin.advance(real.time_ms)
            due_ms, told_ms = twin.next_due_ms(), real.machine.next_due_ms()
            assert told_ms == due_ms or due_ms - 1024 < told_ms < due_ms, "never late, at most 1 s early"
        command = random_command(rng, delivered, twin.next_id)
        answer = real(command)
        note_deliveries(answer, delivered)
        answer.pop("after_id", None)
        assert answer == twin.apply(real.time_ms, command, real.context.part), (seed, step, command)
        for topic, count in real.events:
            if topic != DATES_TOPIC:
                told[topic] += count
        real.events.clear()
        assert told == twin.told, (seed, step, command)
        for state, limit in product(queries.STATES, (1, 7)) if step % 50 == 0 else ():
            assert real.all_pages(state, limit, queue=QUEUES[0]) == twin.shown(real.time_ms, QUEUES[0], state)
        if step % 10 == 0:
            before, used, real = real.state(), real.machine.used(), real.restored()
            assert (real.state(), real.machine.used()) == (before, used)
            assert used["bytes_max"] == twin.used_bytes()
            assert set(real.machine.store.queues) == set(twin.settings)
            assert consumers_in(real) == twin.consumers()
            assert first_deliveries_in(real) == {m["id"]: m["first_ms"] for m in twin.messages if m["first_ms"]}
            assert len(real.machine.store.consumers) == len(set(twin.consumers().values()) - {None})
            for queue in (*QUEUES, FAILED):
                shown = queries.describe(real.machine.store, queue, real.time_ms)
                assert shown["oldest_age_s"] == twin.oldest_age_s(real.time_ms, queue)
                assert_running_is_in_delivery_order(real, queue)
                assert_balanced(real, queue)
                assert_groups_in_order(real, twin, queue)
                for state in State:
                    assert twin.ids(queue, state.name.lower()) == ids_in(real, queue, state)


def assert_running_is_in_delivery_order(real: Driver, name: str) -> None:
    store = real.machine.store
    if (queue := store.queues.get(name)) is not None:
        assert [*queue.running] == sorted(queue.in_flight, key=lambda each: store.messages[each].receipt)


def digest(seed: int) -> str:
    """Returns a hash of all results, events and snapshot records of one random run."""
    rng = random.Random(seed)
    driver = Driver()
    delivered: list[tuple[int, str]] = []
    hashed = hashlib.sha256()
    for _ in range(1500):
        if rng.random() < 0.3:
            driver.advance(rng.choice((1, 500, 5000)))
        answer = driver(random_command(rng, delivered, driver.machine.store.next_id))
        note_deliveries(answer, delivered)
        hashed.update(repr(answer).encode())
    hashed.update(repr(driver.events).encode())
    hashed.update(repr(driver.state()).encode())
    return hashed.hexdigest()
