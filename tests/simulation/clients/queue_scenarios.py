"""Targeted queue scenarios that run after all faults are healed: consumers wait and are woken, or disconnect.

A trial returns False if it was disturbed, for example by a leader change, and must be repeated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from tests.simulation.checkers.queue_history import Delivery, UnknownReceive
from tests.simulation.clients.client import Client, NotDone, Unknown
from tests.simulation.clients.disconnecting_clients import REQUEST_S, DisconnectingClient, freeze_briefly, leadership
from tests.simulation.clients.queue_clients import DRAIN_MAX, DRAIN_VISIBILITY_S, LEFT, WAKE, QueueClient, SetOfQueues

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: A waiting consumer must receive a ready message within this time, which is shorter than its polling interval.
WOKEN_S = 0.3
WAKE_VISIBILITY_S = 0.5
WAKE_SOURCES = (WAKE, SetOfQueues({"prefix": WAKE}, [WAKE]), SetOfQueues({"queues": ["unused", WAKE]}, [WAKE]))
#: Number of queues that take turns, and the most messages in each.
TURN_QUEUES, TURN_MESSAGES_MAX = 3, 4
#: Ways in which a message becomes ready.
WAYS = ("new", "delay", "nack", "visibility")
#: Probability that the queue is paused first, so that all messages become available at once when it resumes.
PAUSED = 0.3
#: `LEAVERS` consumers disconnect, or `FIRST_IN_LINE` consumers wait ahead of a consumer that stays. Their
#: undelivered messages must be requeued within `GIVEN_BACK_S`, well before the visibility timeout.
LEAVERS, FIRST_IN_LINE, GIVEN_BACK_S, LEFT_VISIBILITY_S = 6, 3, 1.5, 2.5
#: Deadline for waking the next consumer after others disconnect. It is shorter than the polling interval.
NEXT_WOKEN_S = 0.75
LOOK_AGAIN_S = 0.05
#: Wait time of that consumer's request.
NEXT_WAITS_S = 1.5
#: Time for a consumer to enter the wait list.
ENTER_S = 0.1
#: Together, these responses exceed all buffers between a node and a client.
UNREAD_RESPONSES, UNREAD_BYTES = 6, 200_000


async def consumers_wake(run: Run, producer: QueueClient) -> bool:
    """Checks that consumers waiting at every node are woken promptly, for each way in which a message becomes
    ready."""
    random, untold = producer.random, len(producer.record.untold)
    sent = len(producer.record.sent)
    if not await _pause(producer, False):
        return False
    await _drain(producer, WAKE)
    consumers = await _sleepers(run, producer)
    is_paused = random.random() < PAUSED
    ways = [random.choice(WAYS) for _ in consumers]
    out: list[Delivery] = []
    for way in ways:
        if way in ("nack", "visibility"):
            await producer.put_one(WAKE, 0.0)
            out += await producer.take(WAKE, 1, 0.0, WAKE_VISIBILITY_S, keyed=False)
    if is_paused and not await _pause(producer, True):
        return False
    waiting = [
        asyncio.create_task(each.take(random.choice(WAKE_SOURCES), 1, 5.0, 5.0, keyed=False), name=each.name)
        for each in consumers
    ]
    await asyncio.sleep(0.1)
    ready_us = 0
    for way in ways:
        ready_us = max(ready_us, await _make_ready(producer, way, out))
    if is_paused:
        await asyncio.sleep(max(0, ready_us - producer.now_us) / 1_000_000)
        is_told = await _pause(producer, False)
        ready_us = producer.now_us
    taken = [each for wait in waiting for each in await wait]
    for consumer in consumers:
        await _done_with(consumer, list(consumer.held.values()))
    if is_paused and not is_told:
        return False
    if len(producer.record.untold) > untold or not _all_put_in(producer, sent):
        return False
    late_s = (max((each.told_us for each in taken), default=0) - ready_us) / 1_000_000
    if len(taken) != len(consumers) or late_s > WOKEN_S:
        shown = f"{ways}, {'paused' if is_paused else 'not paused'}"
        run.fail(f"{len(taken)} of {len(consumers)} consumers woke ({shown}), the last of them {late_s} s late")
    run.world.count("queue: all woken")
    return True


async def _make_ready(producer: QueueClient, way: str, out: list[Delivery]) -> int:
    """Makes one message ready in the given way, and returns a time at which it is certainly ready."""
    if way in ("new", "delay"):
        delay_s = 0.3 if way == "delay" else 0.0
        await producer.put_one(WAKE, delay_s)
        return producer.now_us + round(delay_s * 1_000_000)
    delivery = out.pop(0) if out else None
    if way == "nack" and delivery is not None:
        await producer.end("nack", delivery)
        return producer.now_us
    return producer.now_us + round(WAKE_VISIBILITY_S * 1_000_000)


async def _pause(producer: QueueClient, is_paused: bool) -> bool:
    """Pauses or resumes the queue. Returns True if the change was confirmed."""
    asked = await producer.request("/queue/config", {"queue": WAKE, "paused": is_paused}, keyed=True)
    return asked.told is not None


async def undelivered_messages_are_requeued(run: Run, producer: QueueClient) -> bool:
    """Consumers disconnect during a deq. Undelivered messages must be requeued promptly, without being counted."""
    random, record = producer.random, producer.record
    before, sent = leadership(run, "queue"), len(record.sent)
    record.untold.append(UnknownReceive("deq", LEFT, producer.now_us))
    await _drain(producer, LEFT)
    names = [each.node for each in await _sleepers(run, producer)]
    for _ in range(LEAVERS):
        await producer.put_one(LEFT, 0.0)
    if not names or not _all_put_in(producer, sent):
        return False
    leavers = [DisconnectingClient(run, f"leaver{producer.new_key()}", random.choice(names)) for _ in range(LEAVERS)]
    leaving = []
    for each in leavers:
        body = {"queue": LEFT, "visibility": LEFT_VISIBILITY_S, "wait": random.choice((0.0, 1.0))}
        leaving.append(each.ask_and_leave("/queue/deq", body, random.random() * REQUEST_S))
    await asyncio.gather(freeze_briefly(run, names, producer), *leaving)
    until_us = producer.now_us + round(GIVEN_BACK_S * 1_000_000)
    taken: list[Delivery] = []
    while len(taken) + sum(each.may_know for each in leavers) < LEAVERS and producer.now_us < until_us:
        taken += await producer.take(LEFT, DRAIN_MAX, 0.0, LEFT_VISIBILITY_S, keyed=False)
        await asyncio.sleep(LOOK_AGAIN_S)
    known = sum(each.may_know for each in leavers)
    await _done_with(producer, taken)
    if leadership(run, "queue") != before:
        return False
    if len(taken) + known < LEAVERS:
        run.fail(f"{known} of {LEAVERS} messages can have reached who left, and only {len(taken)} came back")
    if sum(each.number > 1 for each in taken) > known:
        run.fail(f"{known} of {LEAVERS} messages can have reached who left, and these count as delivered: {taken}")
    for each in leavers:
        run.world.count("queue: left when answered" if each.may_know else "queue: left before the answer")
    return True


async def next_consumer_wakes(run: Run, producer: QueueClient) -> bool:
    """Consumers disconnect while a message becomes ready. The next waiting consumer must receive it promptly."""
    random, record = producer.random, producer.record
    record.untold.append(UnknownReceive("deq", WAKE, producer.now_us))
    before, sent, untold = leadership(run, "queue"), len(record.sent), len(record.untold)
    await _drain(producer, WAKE)
    consumers = await _sleepers(run, producer)
    if not consumers:
        return False
    consumer = random.choice(consumers)
    waits_s, body = 2 * REQUEST_S, {"queue": WAKE, "visibility": LEFT_VISIBILITY_S, "wait": 5.0}
    leavers = [DisconnectingClient(run, f"leaver{producer.new_key()}", consumer.node) for _ in range(FIRST_IN_LINE)]
    leaves_s = [2 * waits_s + random.random() * waits_s for _ in leavers]
    leaving = [each.ask_and_leave("/queue/deq", body, at_s) for each, at_s in zip(leavers, leaves_s, strict=True)]
    leaving.append(freeze_briefly(run, [consumer.node], producer, 2 * waits_s))
    left = asyncio.gather(*leaving)
    await asyncio.sleep(waits_s)
    waiting = asyncio.create_task(consumer.take(WAKE, 1, NEXT_WAITS_S, 5.0, keyed=False), name=consumer.name)
    await asyncio.sleep(waits_s + random.random() * waits_s)
    await producer.put_one(WAKE, 0.0)
    ready_us = producer.now_us
    await left
    taken = await waiting
    await _done_with(consumer, taken)
    if leadership(run, "queue") != before or len(record.untold) > untold or not _all_put_in(producer, sent):
        return False
    if any(each.may_know for each in leavers):
        return True
    late_s = (taken[0].told_us - ready_us) / 1_000_000 if taken else NEXT_WAITS_S
    if late_s > NEXT_WOKEN_S:
        run.fail(f"the consumer behind {FIRST_IN_LINE} that left at {consumer.node} woke {late_s} s late")
    run.world.count("queue: the next in line woke")
    return True


async def closed_stream_requeues_messages(run: Run, producer: QueueClient) -> bool:
    """A consumer's stream closes. The messages that it received must be requeued promptly and count as delivered."""
    before, sent = leadership(run, "queue"), len(producer.record.sent)
    producer.record.untold.append(UnknownReceive("deq", LEFT, producer.now_us))
    await _drain(producer, LEFT)
    for _ in range(LEAVERS):
        await producer.put_one(LEFT, 0.0)
    name = producer.random.choice([each.node for each in await _sleepers(run, producer)] or [""])
    if not name or not _all_put_in(producer, sent):
        return False
    try:
        wire = await producer.stream_to(name)
    except NotDone:
        return False
    told = wire.subscribe("queue.consume", {"queue": LEFT, "visibility": LEFT_VISIBILITY_S}, credit=LEAVERS)
    await asyncio.sleep(LOOK_AGAIN_S + producer.random.random() * LOOK_AGAIN_S)
    (wire.close if producer.random.random() < 0.5 else wire.abort)()
    await asyncio.sleep(GIVEN_BACK_S)
    taken = await producer.take(LEFT, DRAIN_MAX, 0.0, LEFT_VISIBILITY_S, keyed=False)
    await _done_with(producer, taken)
    if leadership(run, "queue") != before:
        return False
    if len(taken) < LEAVERS or sum(each.number > 1 for each in taken) < len(told):
        run.fail(f"{name} told a stream of {len(told)} of {LEAVERS} messages, and once it broke there were {taken}")
    run.world.count("queue: a broken stream handed back")
    return True


async def returned_messages_keep_their_order(run: Run, probe: Client) -> bool:
    """A returned message comes before later ones. While it waits for a delay, its message group waits too."""
    queue = {"queue": f"order{probe.new_key()}"}

    async def next_after_a_nack(options: dict[str, str], delay_s: float) -> Any:
        for payload in ("first", "second"):
            await probe.ask("/queue/push", {**queue, "payload": payload, **options})
        taken = await probe.ask("/queue/deq", queue)
        await probe.ask("/queue/nack", {"msg_id": taken["msg_id"], "receipt": taken["receipt"], "delay": delay_s})
        following = await probe.ask("/queue/deq", queue)
        await probe.ask("/queue/delete", {**queue, "force": True})
        return following["payload"]

    try:
        found = await next_after_a_nack({}, 0.0), await next_after_a_nack({"group": "a"}, 60.0)
    except NotDone, Unknown:
        return False
    if found != ("first", None):
        run.fail(f"after a nack without and with a delay, the next deliveries were {found}")
    return True


async def a_busy_consumer_passes_on_its_wake_up(run: Run, probe: Client) -> bool:
    """The second message wakes the consumer that is just taking the first one. The next consumer must receive it."""
    node, before = probe.random.choice([*run.world.nodes]), leadership(run, "queue")
    queue = {"queue": f"passed{probe.new_key()}"}
    one, other, *producers = (DisconnectingClient(run, f"passer{probe.new_key()}", node) for _ in range(4))

    async def push(producer: Client) -> None:
        await asyncio.sleep(ENTER_S + probe.random.random() * REQUEST_S / 2)
        await producer.ask("/queue/push", {**queue, "payload": 1})

    began_us, pops = probe.now_us, (each.ask("/queue/pop", {**queue, "wait": 5}, wait_s=5) for each in (one, other))
    told = await asyncio.gather(*pops, *map(push, producers), return_exceptions=True)
    if any(isinstance(each, NotDone | Unknown) for each in told) or leadership(run, "queue") != before:
        return False
    if (late_s := (probe.now_us - began_us) / 1_000_000 - ENTER_S) > WOKEN_S:
        run.fail(f"two messages came for two waiting consumers at {node}, and one woke {late_s} s late")
    return True


async def queues_take_turns(run: Run, probe: Client) -> bool:
    """Requests for a set go to random nodes. No queue may deliver twice while another one waits."""
    prefix, random = f"turns{probe.new_key()}:", probe.random
    names = [f"{prefix}{number}" for number in range(TURN_QUEUES)]
    left = {name: random.randint(1, TURN_MESSAGES_MAX) for name in names}
    #: For each queue, the queues that have delivered since its own last delivery.
    overtaking: dict[str, set[str]] = {name: set() for name in names}
    messages = [{"queue": name, "payload": 1} for name in names for _ in range(left[name])]
    try:
        await probe.ask("/queue/enq_batch", {"messages": messages})
        for _ in messages:
            client = DisconnectingClient(run, f"turner{probe.new_key()}", random.choice([*run.world.nodes]))
            source = random.choice(({"prefix": prefix}, {"queues": names}))
            served = (await client.ask("/queue/deq", {**source, "visibility": 3_600})).get("queue")
            if served is None or any(left[name] and served in overtaking[name] for name in names):
                run.fail(f"a set delivered from {served}, and these messages waited: {left}, behind {overtaking}")
                break
            left[served] -= 1
            overtaking = {name: set() if name == served else {*overtaking[name], served} for name in names}
    except NotDone, Unknown:
        return False
    return True


async def an_unsent_delivery_is_requeued(run: Run, probe: Client) -> bool:
    """A consumer stops reading its stream, so that a delivery waits behind large responses. Then it disconnects."""
    queue, before = {"queue": f"unsent{probe.new_key()}"}, leadership(run, "queue")
    try:
        await probe.ask("/queue/push", {**queue, "payload": "x" * UNREAD_BYTES})
        wire = await probe.stream_to(probe.any_node())
        wire.transport.pause_reading()
        for operation in ("queue.peek",) * UNREAD_RESPONSES + ("queue.deq",):
            number, answer = wire.ask(operation, queue, {})
            answer.add_done_callback(lambda answer: answer.exception())
            await asyncio.sleep(LOOK_AGAIN_S)
        wire.abort()
        told = await probe.ask("/queue/pop", {**queue, "wait": GIVEN_BACK_S}, wait_s=GIVEN_BACK_S)
    except NotDone, Unknown:
        return False
    if leadership(run, "queue") != before:
        return False
    if not told["ok"] and not wire.written_of(number):
        run.fail("a delivery that was never written to its stream did not come back")
    return True


async def nothing_is_left(run: Run, producer: QueueClient) -> bool:
    """Drains the queues of the trials, and returns True if no message is left in any state."""
    for queue in (WAKE, LEFT):
        await _drain(producer, queue)
        try:
            stats = await producer.ask_get(f"/queue/stats?queue={queue}")
        except NotDone, Unknown:
            return False
        if any(stats[state] for state in ("ready", "in_flight", "delayed", "dead")):
            return False
    return True


Trial = Callable[["Run", QueueClient], Coroutine[Any, Any, bool]]


def trials_of(producer: QueueClient) -> tuple[Trial, ...]:
    """Returns the trials of one run, in order. The run repeats each trial until it returns True."""
    leaving = producer.random.choice(
        (undelivered_messages_are_requeued, next_consumer_wakes, closed_stream_requeues_messages)
    )
    return consumers_wake, leaving, nothing_is_left


#: Trials on queues of their own, which the history does not record.
OWN_QUEUE_TRIALS = (
    returned_messages_keep_their_order,
    a_busy_consumer_passes_on_its_wake_up,
    queues_take_turns,
    an_unsent_delivery_is_requeued,
)


async def _drain(producer: QueueClient, queue: str) -> None:
    while taken := await producer.take(queue, DRAIN_MAX, 0.0, DRAIN_VISIBILITY_S, keyed=False):
        await producer.ack_all(taken)


async def _done_with(consumer: QueueClient, taken: list[Delivery]) -> None:
    if taken:
        await consumer.ack_all(taken)


async def _sleepers(run: Run, producer: QueueClient) -> list[QueueClient]:
    """Creates a consumer for each node that accepts its connection."""
    sleepers = [QueueClient(run, f"sleeper{producer.new_key()} {name}", name) for name in run.world.nodes]
    return [each for each in sleepers if await each.is_served()]


def _all_put_in(producer: QueueClient, before: int) -> bool:
    """Returns True if all messages after the first `before` are known to be enqueued."""
    return all(each.told_us is not None for each in list(producer.record.sent.values())[before:])
