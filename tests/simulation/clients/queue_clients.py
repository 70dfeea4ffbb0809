"""Simulated queue clients. They record their requests and responses, and `queue_checker` checks that history.

Each client is both producer and consumer: it enqueues messages, receives them, and then acknowledges, returns or
abandons them. At the end, one client drains all queues, which reveals lost messages.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Any, NamedTuple

from mufakat_server.services.base.replicated.versions import CANCELLED_EXTEND_SINCE
from tests.simulation.checkers.queue_checker import judge
from tests.simulation.checkers.queue_history import (
    Cancel,
    Delivery,
    EmptyReceive,
    Ending,
    Peeked,
    Popped,
    Redrive,
    ReplayedDelivery,
    Sent,
    UnknownReceive,
)
from tests.simulation.clients.client import RETRY_S, Client, NotDone, Unknown

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

VISIBILITIES_S = (0.3, 0.8, 1.5, 3.0)
WAITS_S = (0.0, 0.0, 0.0, 0.3, 1.0, 3.0)
MAXIMA = (1, 1, 1, 2, 5, 20)
DELAYS_S = (0.0,) * 8 + (0.2, 1.0)
SNOOZES_S = (0.01, 0.3, 1.0)
PRIORITIES = (0, 0, 0, 5, 9)
TTLS_S = (None,) * 10 + (0.4, 2.0)
MAX_DELIVERIES = (None, None, 2, 4)
#: Longest extra pause before an action. The plan's pause can be nearly zero, which makes queues and runs too long.
PAUSE_S = 0.1
#: A consumer with this many unfinished deliveries requests no more.
HELD_MAX = 6
#: A cancellation picks one of this many most recent messages.
CANCELLED_OF = 20
#: Choices for the message group, and probability of a `dedup_id` with a window longer than the run.
GROUPS = (None,) * 8 + ("a", "b")
ONCE = 0.2
#: Probability that a consumer receives from a set of queues.
OF_A_SET = 0.3
#: Sizes of the occasional large message and large batch.
PAD_BYTES = (60_000, 200_000)
BATCH = 50
#: Probability that a deq is repeated after a delay instead of immediately.
AGAIN_LATER = 0.5
#: Batch size, visibility timeout and maximum number of requests for draining a queue.
DRAIN_MAX, DRAIN_VISIBILITY_S, DRAIN_TURNS_MAX = 50, 3.0, 100
#: Queues that only `tests.simulation.clients.queue_scenarios` uses, after all faults are healed.
WAKE, LEFT = "wake", "left"
#: Unusual values that must be delivered unchanged.
ODD = (None, 0.5, -0.0, "ü\u2028\U0001f600", [], {"a": [1, None]}, True)


@dataclass(slots=True)
class RequestOutcome:
    """One request and its outcome."""

    asked_us: int
    told_us: int = 0
    #: The response body, or None if no response arrived.
    told: dict[str, Any] | None = None
    #: The request was certainly not executed.
    not_done: bool = False
    #: An earlier attempt had an unknown outcome.
    unclear: bool = False
    #: Time of the attempt that received the response.
    tried_us: int = 0


class SetOfQueues(NamedTuple):
    #: The fields of the request, and the names that they cover.
    fields: dict[str, Any]
    names: list[str]


class QueueClient(Client):
    def __init__(self, run: Run, name: str, node: str = "") -> None:
        super().__init__(run, name)
        self.record = run.queues
        #: Unfinished deliveries by receipt, oldest first.
        self.held: dict[int, Delivery] = {}
        self.node = node
        #: Idempotency keys of requests that had an attempt with an unknown outcome.
        self._unclear: set[str] = set()
        #: Time of the first attempt that may have been executed, by idempotency key (None: the latest keyless
        #: request).
        self._asked_us: dict[str | None, int] = {}
        #: Enqueued messages that use their name as `dedup_id`.
        self._once: list[Sent] = []
        self._count = 0
        self._must_configure = not any(isinstance(each, QueueClient) for each in run.clients)

    async def is_served(self) -> bool:
        """Returns True if the node serves this client. A node that started with few descriptors keeps a low
        connection limit."""
        try:
            await self.ask_get("/queue/stats")
        except NotDone, Unknown:
            return False
        return True

    async def act(self) -> None:
        random = self.random
        await asyncio.sleep(random.random() * PAUSE_S)
        if self._must_configure:
            await self._configure_all()
        queue = f"queue{random.randrange(self.run.plan.key_count)}"
        if self.held and (len(self.held) >= HELD_MAX or random.random() < 0.4):
            await self._go_on()
        elif self._once and random.random() < 0.1:
            await self._put_again(random.choice(self._once))
        elif random.random() < 0.45:
            await self._put(queue)
        elif random.random() < 0.15:
            known = [each.msg_id for each in self.record.sent.values() if each.msg_id is not None]
            if known:
                await self._cancel(random.choice(known[-CANCELLED_OF:]))
        elif random.random() < 0.7:
            source = self._random_set() if random.random() < OF_A_SET else queue
            await self.take(source, random.choice(MAXIMA), random.choice(WAITS_S), random.choice(VISIBILITIES_S))
        elif random.random() < 0.5:
            await self._pop(queue, random.choice(WAITS_S))
        elif random.random() < 0.3:
            await self.redrive(queue)
        else:
            await self._look(queue)

    # Requests

    async def request(
        self, path: str, body: dict[str, Any], *, wait_s: float = 0.0, keyed: bool | None = None
    ) -> RequestOutcome:
        """Like `settle`, but reports the outcome in the result instead of raising an exception."""
        key = self.new_key() if keyed or (keyed is None and self.random.random() < 0.6) else None
        asked = RequestOutcome(self.now_us)
        try:
            told = await self.settle(path, body, wait_s=wait_s, key=key)
        except NotDone:
            asked.not_done = True
            await asyncio.sleep(self.random.uniform(*RETRY_S))
        except Unknown:
            await asyncio.sleep(self.random.uniform(*RETRY_S))
        else:
            asked.told, asked.told_us, asked.unclear = told, self.now_us, key in self._unclear
            asked.asked_us, asked.tried_us = self._asked_us[key], self.tries[-1].asked_us
            if told.get("reason") == "idempotency_key_reused":
                self.run.fail(f"{self.name}: key {key} of {path} was taken for another request's")
        return asked

    async def ask(
        self, path: str, body: dict[str, Any], *, wait_s: float = 0.0, key: str | None = None
    ) -> dict[str, Any]:
        if key not in self._unclear:
            # Earlier attempts were certainly not executed, so they do not count.
            self._asked_us[key] = self.now_us
        try:
            return await super().ask(path, body, wait_s=wait_s, key=key)
        except Unknown:
            if key is not None:
                self._unclear.add(key)
            raise

    def check_repeated(self, path: str, body: dict[str, Any], key: str, answer: dict[str, Any]) -> None:
        # The response to a wait that timed out is not stored. A repetition could receive a message.
        if not answer["ok"] and "wait" in body:
            return
        if path == "/queue/deq":
            self.process.start(self._take_again(path, body, key, answer), f"{self.name} again")
        else:
            super().check_repeated(path, body, key, answer)

    async def _take_again(self, path: str, body: dict[str, Any], key: str, answer: dict[str, Any]) -> None:
        """Repeats a deq, possibly after a delay. The response must contain only active deliveries."""
        if self.random.random() < AGAIN_LATER:
            await asyncio.sleep(self.random.random() * VISIBILITIES_S[-1])
        asked_us = self.now_us
        try:
            again = await self.ask(path, body, key=key)
        except NotDone, Unknown:
            return
        self.on_repeated(path, answer, again)
        for each in _messages_of(again):
            self.record.told_again.append(ReplayedDelivery(each["msg_id"], int(each["receipt"]), asked_us))

    def on_repeated(self, path: str, answer: dict[str, Any], again: dict[str, Any]) -> None:
        is_same = answer["ok"] == again["ok"]
        if path == "/queue/deq":
            first = {each["receipt"]: each | {"age_s": 0} for each in _messages_of(answer)}
            is_same = all(first.get(each["receipt"]) == each | {"age_s": 0} for each in _messages_of(again))
        elif is_same:
            # A replayed response reports the current number of dead letters, which may have changed.
            beside = ("replayed", "detail", "dead")
            is_same = all(answer.get(name) == again[name] for name in again if name not in beside)
        if not is_same or not again.get("replayed"):
            self.run.fail(f"{self.name}: one key of {path} was told {str(answer)[:200]} and {str(again)[:200]}")

    # Enqueueing

    async def _put(self, queue: str) -> None:
        random = self.random
        count = 1
        if random.random() < 0.15:
            count = BATCH if random.random() < 0.05 else random.randint(2, 6)
        await self.put_new(queue, count)

    async def put_new(self, queue: str, count: int) -> None:
        rows = [self._new_message(queue) for _ in range(count)]
        sent = [each for each, _ in rows]
        bodies = [body for _, body in rows]
        if count > 1:
            path, body = "/queue/enq_batch", {"queue": queue, "messages": bodies}
        else:
            path = "/queue/push" if "payload" in bodies[0] else "/queue/enq"
            body = {"queue": queue, **bodies[0]}
        await self.put(sent, path, body)

    async def _put_again(self, sent: Sent) -> None:
        """Sends a different payload with the `dedup_id` of an earlier message. The node must report a duplicate."""
        body = {"queue": sent.queue, "payload": "again", "dedup_id": sent.name, "dedup": "window"}
        asked = await self.request("/queue/push", body)
        if asked.told is not None:
            self.world.count("queue: put in once")
            if asked.told.get("msg_id") != sent.msg_id or not asked.told.get("duplicate"):
                self.run.fail(f"{self.name} was told {asked.told} for what has the `dedup_id` of {sent}")

    async def put(self, sent: list[Sent], path: str, body: dict[str, Any]) -> RequestOutcome:
        """Sends an enqueue request for these messages and records the outcome."""
        for each in sent:
            self.record.sent[each.name] = each
        asked = await self.request(path, body)
        for each in sent:
            each.asked_us, each.not_done = asked.asked_us, asked.not_done
        if asked.told is not None:
            ids = asked.told.get("msg_ids") or [asked.told.get("msg_id")]
            if not asked.told["ok"] or len(ids) != len(sent):
                self.run.fail(f"{self.name} was told {asked.told} for {len(sent)} messages")
                return asked
            for each, msg_id in zip(sent, ids, strict=True):
                each.told_us, each.msg_id = asked.told_us, msg_id
            self.world.count("queue: put in")
            self._once += [each for each in sent if each.name == body.get("dedup_id")]
        return asked

    async def put_one(self, queue: str, delay_s: float) -> None:
        """Enqueues one message with no options except a delay."""
        self._count += 1
        name = f"{self.name}-{self._count}"
        sent = Sent(name, queue, {"n": name}, 0, delay_s, None, self.now_us)
        await self.put([sent], "/queue/push", {"queue": queue, "payload": sent.payload, "delay": delay_s})

    def _new_message(self, queue: str) -> tuple[Sent, dict[str, Any]]:
        """Creates a message with a unique name, and returns its record and its request fields."""
        random = self.random
        self._count += 1
        name = f"{self.name}-{self._count}"
        value: dict[str, Any] = {"n": name}
        if random.random() < 0.005:
            value["pad"] = "x" * random.choice(PAD_BYTES)
        elif random.random() < 0.2:
            value["odd"] = random.choice(ODD)
        payload: Any = value
        body: dict[str, Any] = {"payload": value}
        if random.random() < 0.5:
            key = random.choice((None, "a", "ü"))
            payload, body = {"key": key, "value": value}, {"value": value}
            if key is not None:
                body["key"] = key
        elif self.run.payloads and "pad" not in value:
            payload = body["payload"] = self.run.payloads.colliding(name)
        priority, delay_s, ttl_s = random.choice(PRIORITIES), random.choice(DELAYS_S), random.choice(TTLS_S)
        if ttl_s and ttl_s <= delay_s:
            # The node rejects a TTL that does not exceed the delay.
            delay_s = 0.0
        sent = Sent(name, queue, payload, priority, delay_s, ttl_s, self.now_us)
        group = random.choice(GROUPS)
        if group is not None:
            # Omit priority, delay and TTL, so that only the message group determines the order.
            sent = Sent(name, queue, payload, 0, 0.0, None, self.now_us, group=group)
            body["group"] = group
        if random.random() < ONCE:
            body |= {"dedup_id": name, "dedup": "window"}
        for field, said in (("priority", sent.priority), ("delay", sent.delay_s), ("ttl", sent.ttl_s)):
            if said:
                body[field] = said
        return sent, body

    # Receiving

    def _random_set(self) -> SetOfQueues:
        names = [f"queue{number}" for number in range(self.run.plan.key_count)]
        if self.random.random() < 0.4:
            return SetOfQueues({"prefix": "queue"}, names)
        names = self.random.sample(names, self.random.randint(1, len(names)))
        return SetOfQueues({"queues": names, "strict": self.random.random() < 0.3}, names)

    async def take(
        self, source: str | SetOfQueues, maximum: int, wait_s: float, visibility_s: float, keyed: bool | None = None
    ) -> list[Delivery]:
        fields, queues = ({"queue": source}, [source]) if isinstance(source, str) else source
        body: dict[str, Any] = {**fields, "visibility": visibility_s}
        if maximum > 1:
            body["max"] = maximum
        if wait_s:
            body["wait"] = wait_s
        asked = await self.request("/queue/deq", body, wait_s=wait_s, keyed=keyed)
        for queue in queues:
            self._note_untold("deq", queue, asked, wait_s)
        if asked.told is None:
            return []
        messages = _messages_of(asked.told)
        if not messages and "replayed" not in asked.told:
            self.record.looks += [EmptyReceive(queue, asked.asked_us, asked.told_us) for queue in queues]
            self.world.count("queue: empty")
        taken = []
        for each in messages:
            queue = each["queue"]
            name = self._name_of(queue, each["msg_id"], each["payload"])
            delivery = Delivery(
                name,
                each["msg_id"],
                queue,
                int(each["receipt"]),
                each["delivery"],
                visibility_s,
                asked.asked_us,
                asked.told_us,
            )
            taken.append(delivery)
            if name and "age_s" in each and each.get("group", "") != self.record.sent[name].group:
                self.run.fail(f"{self.name} was told the group {each.get('group')} for {self.record.sent[name]}")
            self.held[delivery.receipt] = delivery
            self.world.count("queue: delivered" if delivery.number == 1 else "queue: delivered again")
            if asked.unclear:
                self.record.told_again.append(ReplayedDelivery(delivery.msg_id, delivery.receipt, asked.tried_us))
        self.record.deliveries.extend(taken)
        if taken and not isinstance(source, str):
            self.world.count("queue: delivered from a set")
        if len(taken) > maximum or any(each.queue not in queues for each in taken):
            self.run.fail(f"{self.name} asked for {maximum} of {queues} and was told {taken}")
        for queue in queues:
            priorities = [self.record.sent[each.name].priority for each in taken if each.name and each.queue == queue]
            if priorities != sorted(priorities, reverse=True):
                self.run.fail(f"{self.name} was told {taken}, and those of {queue} have the priorities {priorities}")
        return taken

    async def _pop(self, queue: str, wait_s: float) -> None:
        body: dict[str, Any] = {"queue": queue}
        if wait_s:
            body["wait"] = wait_s
        asked = await self.request("/queue/pop", body, wait_s=wait_s)
        self._note_untold("pop", queue, asked, wait_s)
        told = asked.told
        if told is None:
            return
        if not told["ok"]:
            if "replayed" not in told:
                self.record.looks.append(EmptyReceive(queue, asked.asked_us, asked.told_us))
            return
        name = self._name_of(queue, told["msg_id"], told["item"])
        self.record.pops.append(Popped(name, told["msg_id"], queue, told["delivery"], asked.asked_us, asked.told_us))
        self.world.count("queue: popped")

    def _note_untold(self, kind: str, queue: str, asked: RequestOutcome, wait_s: float) -> None:
        is_untold = asked.told is None and not asked.not_done
        if asked.told is not None and asked.unclear and wait_s and not asked.told["ok"]:
            # The response to a wait that timed out is not stored, so an earlier attempt may still take a message.
            is_untold = True
        if is_untold:
            self.record.untold.append(UnknownReceive(kind, queue, asked.asked_us))
        elif asked.unclear and kind == "deq":
            self.record.retried.append(UnknownReceive(kind, queue, asked.asked_us))

    def _name_of(self, queue: str, msg_id: str, payload: Any) -> str:
        """Returns the name of a received message. If no producer sent it, fails the run and returns ""."""
        value = payload.get("value", payload) if isinstance(payload, dict) else {}
        sent = self.record.sent.get(value.get("n", ""))
        if sent is None or sent.queue != queue or sent.payload != payload:
            self.run.fail(f"{self.name} was given message {msg_id} of {queue}, {str(payload)[:200]}: not put in")
            return ""
        return sent.name

    # Ending deliveries

    async def _go_on(self) -> None:
        """Finishes, extends or abandons the oldest delivery, or acknowledges all deliveries."""
        random = self.random
        delivery = next(iter(self.held.values()))
        if self.has("forgets"):
            del self.held[delivery.receipt]
            return
        if self.has("overstays"):
            await asyncio.sleep(random.random() * 3)
        chance = random.random()
        if chance < 0.15:
            if random.random() < 0.2:
                await self._cancel(delivery.msg_id)
            await self._extend(delivery)
        elif chance < 0.35:
            await self.end("nack", delivery)
        elif chance < 0.42:
            await self.end("reject", delivery)
        elif chance < 0.56:
            await self._snooze(delivery)
        elif len(self.held) > 1 and random.random() < 0.6:
            await self.ack_all(list(self.held.values()))
        else:
            await self.end("ack", delivery)
            if random.random() < 0.05:
                await self.end("ack", delivery)

    async def end(self, kind: str, delivery: Delivery) -> None:
        self.held.pop(delivery.receipt, None)
        body: dict[str, Any] = {"msg_id": delivery.msg_id, "receipt": str(delivery.receipt)}
        if kind == "nack":
            delay_s = self.random.choice((0.0, None, 0.3, 1.0))
            # The default backoff of later deliveries would outlast the run.
            if delivery.queue == WAKE or (delay_s is None and delivery.number > 3):
                delay_s = 0.0
            if delay_s is not None:
                body["delay"] = delay_s
        asked = await self.request(f"/queue/{kind}", body)
        delay_s = body.get("delay", 0.0)
        if "delay" not in body and asked.told is not None and asked.told.get("state") == "delayed":
            self.world.count("queue: default backoff")
            delay_s = 2.0 ** (delivery.number - 2)
        self._ended(kind, delivery, asked, asked.told, delay_s=delay_s)

    async def _snooze(self, delivery: Delivery) -> None:
        """Snoozes a message, or holds its group. `limit_clients` also hold whole queues."""
        del self.held[delivery.receipt]
        holds = delivery.name and self.record.sent[delivery.name].group and self.random.random() < 0.7
        body = {"msg_id": delivery.msg_id, "receipt": str(delivery.receipt), "delay": self.random.choice(SNOOZES_S)}
        asked = await self.request("/queue/nack", body | ({"hold": "group"} if holds else {"snooze": True}))
        if asked.told is not None and asked.told["ok"]:
            self.world.count("queue: group held" if holds else "queue: snoozed")
        self._ended("nack", delivery, asked, asked.told, delay_s=body["delay"], is_snooze=True)

    async def _extend(self, delivery: Delivery) -> None:
        visibility_s = self.random.choice(VISIBILITIES_S)
        body = {"msg_id": delivery.msg_id, "receipt": str(delivery.receipt), "visibility": visibility_s}
        version = self._log_version()
        asked = await self.request("/queue/extend", body)
        if asked.told is not None and asked.told.get("reason") == "message_cancelled":
            # The delivery stays active, and an ack would still succeed.
            self.world.count("queue: extend message_cancelled")
            if not any(each.msg_id == delivery.msg_id for each in self.record.cancels):
                self.run.fail(f"{self.name} was told that {delivery} was cancelled, which nobody did")
            # The timeout is renewed too. That is uncertain while a new group has not raised its log version yet.
            result = {"ok": True, "state": "cancelled"} if version >= CANCELLED_EXTEND_SINCE else None
            self._ended("extend", delivery, asked, result, visibility_s=visibility_s)
            return
        if asked.told is None or not asked.told["ok"]:
            self.held.pop(delivery.receipt, None)
        self._ended("extend", delivery, asked, asked.told, visibility_s=visibility_s)

    def _log_version(self) -> int:
        """Returns a log version that the group has reached."""
        leader = self.world.leader("queue")
        return leader.context.nodes["queue"].machine.version if leader and leader.context else 0

    async def ack_all(self, deliveries: list[Delivery]) -> bool:
        """Acknowledges the deliveries in one request. Returns True if all acks succeeded."""
        for each in deliveries:
            self.held.pop(each.receipt, None)
        messages = [{"msg_id": each.msg_id, "receipt": str(each.receipt)} for each in deliveries]
        path = self.random.choice(("/queue/ack", "/queue/ack_batch"))
        asked = await self.request(path, {"messages": messages})
        results: list[dict[str, Any] | None] = [None] * len(deliveries)
        if asked.told is not None:
            results = asked.told["results"]
        for each, result in zip(deliveries, results, strict=True):
            self._ended("ack", each, asked, result)
        return asked.told is not None and asked.told["ok"]

    def _ended(
        self, kind: str, delivery: Delivery, asked: RequestOutcome, result: dict[str, Any] | None, **said: float
    ) -> None:
        if asked.not_done:
            return
        ending = Ending(kind, delivery.msg_id, delivery.receipt, asked.asked_us, **said)
        self.record.endings.append(ending)
        if result is not None:
            ending.told_us, ending.ok, ending.state = asked.told_us, result["ok"], result.get("state", "")
            self.world.count(f"queue: {kind} {'ok' if ending.ok else result['reason']}")

    async def _cancel(self, msg_id: str) -> None:
        """Cancels a message, which may belong to any producer or consumer."""
        body: dict[str, Any] = {"msg_ids": [msg_id]}
        queues = [each.queue for each in self.record.sent.values() if each.msg_id == msg_id]
        if queues and self.random.random() < 0.5:
            # The checker does not learn of this request, so it reports any effect.
            await self.request("/queue/cancel", body | {"queue": "another"})
            body["queue"] = queues[0]
        # Record the request first, because the consumer may learn of the cancellation before this client does.
        cancel = Cancel(msg_id, self.now_us)
        self.record.cancels.append(cancel)
        asked = await self.request("/queue/cancel", body)
        if asked.not_done:
            self.record.cancels.remove(cancel)
        elif asked.told is not None:
            (result,) = asked.told["results"]
            cancel.told_us, cancel.state = asked.told_us, result["state"].replace("dead", "not_found")
            self.world.count(f"queue: cancel {result['state']}")

    # Queue administration

    async def _configure_all(self) -> None:
        """Sets `max_deliveries` on some queues, so that they produce dead letters."""
        self._must_configure = False
        chance = Random(f"{self.run.plan.seed} queues")
        for number in range(self.run.plan.key_count):
            maximum = chance.choice(MAX_DELIVERIES)
            if maximum is None:
                continue
            queue = f"queue{number}"
            asked = await self.request("/queue/config", {"queue": queue, "max_deliveries": maximum})
            if asked.told is not None:
                self.record.configured[queue] = (asked.told_us, maximum)

    async def redrive(self, queue: str) -> bool:
        """Requeues the dead letters. Returns True if a response arrived."""
        # Record the request first, because messages may be redelivered long before the response arrives.
        redrive = Redrive(queue, self.now_us)
        self.record.redrives.append(redrive)
        asked = await self.request("/queue/redrive", {"queue": queue}, keyed=True)
        if asked.told is None:
            return False
        redrive.told_us = asked.told_us
        if asked.told["moved"]:
            self.world.count("queue: redriven")
        return True

    async def _look(self, queue: str) -> None:
        asked_us = self.now_us
        if self.random.random() < 0.5:
            await self.ask_get(f"/queue/stats?queue={queue}")
            return
        state = self.random.choice(("ready", "in_flight", "delayed", "dead"))
        told = await self.ask_get(f"/queue/peek?queue={queue}&state={state}")
        for each in told["messages"]:
            name = self._name_of(queue, each["msg_id"], each["payload"])
            self.record.peeked.append(Peeked(name, each["msg_id"], asked_us))


def _messages_of(answer: dict[str, Any]) -> list[dict[str, Any]]:
    """Returns the deliveries in the response to a deq."""
    if "messages" in answer:
        messages: list[dict[str, Any]] = answer["messages"]
        return messages
    if not answer["ok"]:
        return []
    fields = ("msg_id", "payload", "receipt", "delivery", "queue")
    return [{name: answer[name] for name in fields}]


# Final checks


def check_queues(run: Run) -> None:
    """Checks that the responses which the queue clients received are consistent with each other."""
    complaint = judge(run.queues)
    if complaint:
        run.fail(complaint)


async def queues_are_empty(client: QueueClient) -> bool:
    """Drains all queues, including dead letters. Returns True if no message is left in any state."""
    record = client.record
    names = [f"queue{number}" for number in range(client.run.plan.key_count)]
    for queue in names:
        if not await client.redrive(queue):
            return False
        for _ in range(DRAIN_TURNS_MAX):
            taken = await client.take(queue, DRAIN_MAX, 0.0, DRAIN_VISIBILITY_S, keyed=False)
            if not taken:
                break
            if not await client.ack_all(taken):
                return False
    for queue in names:
        try:
            record.stats[queue] = await client.ask_get(f"/queue/stats?queue={queue}")
        except NotDone, Unknown:
            return False
    record.is_drained = not any(
        stats[state] for stats in record.stats.values() for state in ("ready", "in_flight", "delayed", "dead")
    )
    return record.is_drained
