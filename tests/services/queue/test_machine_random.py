"""Compares the queue state machine with a reference model on random commands, including snapshot restores."""

import hashlib
import random
from collections import Counter
from itertools import product

from mufakat_server.common.structures import large_dict
from mufakat_server.services.queue.replicated.delivery import views
from mufakat_server.services.queue.replicated.indexes import message_groups
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.events import READY_TOPIC
from mufakat_server.services.queue.replicated.model.messages import State
from mufakat_server.services.queue.replicated.persistence import restoring
from tests.services.queue.driver import Driver
from tests.services.queue.random_commands import FAILED, QUEUES, note_deliveries, random_command, random_set_dequeue
from tests.services.queue.reference_model import ReferenceQueues
from tests.tiers import seeds


def ids_in(driver: Driver, queue: str, state: State) -> list[int]:
    """Returns the ids of the real messages in `state`, in the format of `ReferenceQueues.ids`."""
    held = driver.machine.store.queues.get(queue)
    if held is None:
        return []
    if state is State.READY:
        places = views.places(driver.machine.store.dispatcher, held, None)
        ids = (each.msg_id for each in places if each.priority != views.HELD_UP)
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
    found = [(id, each) for id, each in store.messages.items() if each.details and each.state != State.DEAD]
    assert store.by_source == dict(Counter((m.details.source, m.queue) for _, m in found if m.details.source))
    for pair, sizes in store.bytes_by_source.items():
        there = [(id, m) for id, m in found if (m.details.source, m.queue) == pair]
        assert sizes == (sum(m.counted_bytes for _, m in there), sum(store.sizes_of(*each)[1] for each in there))
    assert store.bytes_by_source.keys() == store.by_source.keys()


def assert_groups_in_order(driver: Driver, twin: ReferenceQueues, queue: str) -> None:
    """Asserts that the state machine and the model agree on the messages that are blocked by their message group."""
    held = driver.machine.store.queues.get(queue)
    waiting = [] if held is None or held.groups is None else list(held.groups.waiting)
    ready = {m["id"]: m for m in twin.messages if m["queue"] == queue and m["state"] == "ready"}
    assert waiting == sorted(message["position"] for message in ready.values() if not message["in_line"])
    assert held is None or held.held_up == len(waiting)


@seeds(3, nightly=21)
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
        command = random_set_dequeue(rng) if rng.random() < 0.08 else random_command(rng, delivered, twin.next_id)
        answer = real(command)
        note_deliveries(answer, delivered)
        answer.pop("after_id", None)
        assert answer == twin.apply(real.time_ms, command, real.context.part), (seed, step, command)
        assert {name for topic, name in real.events if topic == READY_TOPIC} == twin.told, (seed, step, command)
        real.events.clear()
        twin.told.clear()
        for state, limit in product(queries.STATES[: State.WAITING], (1, 7)) if step % 50 == 0 else ():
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
                assert shown.oldest_age_s == twin.oldest_age_s(real.time_ms, queue)
                assert_running_is_in_delivery_order(real, queue)
                assert_balanced(real, queue)
                assert_groups_in_order(real, twin, queue)
                for state in [*State][: State.WAITING]:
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
        next_id = driver.machine.store.next_id
        answer = driver(random_set_dequeue(rng) if rng.random() < 0.08 else random_command(rng, delivered, next_id))
        note_deliveries(answer, delivered)
        hashed.update(repr(answer).encode())
    hashed.update(repr(driver.events).encode())
    hashed.update(repr(driver.state()).encode())
    return hashed.hexdigest()
