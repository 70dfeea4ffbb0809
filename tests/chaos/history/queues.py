"""Programs that send messages, and consumers that acknowledge, return, extend or abandon them."""

import asyncio
import time
from collections.abc import Coroutine, Sequence
from typing import Any

from bench.users import Address
from tests.chaos.history.recording import Caller, Operation, Recording, closing, nanoseconds, outcome_of
from tests.chaos.protocols import Poster, library_client

QUEUES, SENDERS, CONSUMERS = 2, 4, 6
SEND_PAUSE_SECONDS, RECEIVE_PAUSE_SECONDS = 0.08, 0.02
VISIBILITY_SECONDS = 0.6
WAITS_SECONDS = (0, 0.1)
#: What a consumer does with a delivery, and how often. It is `late` until about the end of the visibility.
PLANS = {
    ("ack",): 80,
    ("nack",): 8,
    ("nack", "ack"): 2,
    ("extend", "ack"): 5,
    (): 3,
    ("late", "ack"): 1,
    ("late", "extend", "late", "nack"): 1,
}
DRAIN_SECONDS_MAX = 60.0


class QueuePrograms:
    def __init__(self, recording: Recording, addresses: Sequence[Address]) -> None:
        self._recording = recording
        self._addresses = addresses
        self._queues: set[str] = set()

    def programs(self) -> list[Coroutine[Any, Any, None]]:
        return [program() for program in [self._keep_sending] * SENDERS + [self._keep_consuming] * CONSUMERS]

    async def finish(self) -> None:
        """Drains every queue. The model then requires that each sent message was acknowledged."""
        caller, until = Caller(self._recording, "http"), time.monotonic() + DRAIN_SECONDS_MAX
        async with closing(Poster(self._addresses)) as poster, library_client(self._addresses) as client:
            for queue in sorted(self._queues):
                while time.monotonic() < until:
                    delivery, message_id = await _receive(caller, poster, queue, max(WAITS_SECONDS))
                    if delivery.outcome == "ok":
                        await _use_receipt(caller, poster, "ack", delivery, message_id)
                    elif not (stats := await client.queue(queue).stats())["ready"] + stats["in_flight"]:
                        break
                async with caller.call(drained := Operation("queue", queue, "drained")):
                    drained.outcome = "ok"

    def _queue(self) -> str:
        self._queues.add(queue := self._recording.name("queue", QUEUES))
        return queue

    async def _keep_sending(self) -> None:
        recording, caller = self._recording, Caller(self._recording, "http")
        async with closing(Poster(self._addresses)) as poster:
            while recording.is_running:
                async with caller.call(
                    send := Operation("queue", self._queue(), "send", value=recording.new_value())
                ):
                    answer = await poster.change("/queue/push", queue=send.name, payload=send.value)
                    assert answer["ok"], answer
                    send.outcome = "ok"
                await recording.pause(SEND_PAUSE_SECONDS)

    async def _keep_consuming(self) -> None:
        recording, caller, chance = self._recording, Caller(self._recording, "http"), self._recording.chance
        async with closing(Poster(self._addresses)) as poster:
            while recording.is_running:
                delivery, message_id = await _receive(caller, poster, self._queue(), chance.choice(WAITS_SECONDS))
                if delivery.outcome == "ok":
                    for step in chance.choices([*PLANS], [*PLANS.values()])[0]:
                        if step == "late":
                            await asyncio.sleep(VISIBILITY_SECONDS * chance.uniform(0.7, 1.3))
                        elif not await _use_receipt(caller, poster, step, delivery, message_id):
                            break
                await recording.pause(RECEIVE_PAUSE_SECONDS)


async def _receive(caller: Caller, poster: Poster, queue: str, wait_s: float) -> tuple[Operation, str]:
    """Returns the operation, and the id of its message if it got one."""
    receive, message_id = Operation("queue", queue, "receive", lifetime_ns=nanoseconds(VISIBILITY_SECONDS)), ""
    async with caller.call(receive):
        answer = await poster.change("/queue/deq", queue=queue, wait=wait_s, visibility=VISIBILITY_SECONDS)
        if answer["ok"]:
            receive.outcome, receive.value, message_id = "ok", answer["payload"], answer["msg_id"]
            receive.receipt, receive.delivery = int(answer["receipt"]), answer["delivery"]
        else:
            # A retry also gets `empty` if an earlier attempt got a delivery that has ended since.
            receive.outcome = "unknown" if answer.get("replayed") else "refused"
    return receive, message_id


async def _use_receipt(caller: Caller, poster: Poster, kind: str, delivery: Operation, message_id: str) -> bool:
    """Returns False after an unknown outcome. The model expects no further use of that receipt."""
    operation = Operation("queue", delivery.name, kind, value=delivery.value, receipt=delivery.receipt)
    body: dict[str, Any] = {"msg_id": message_id, "receipt": str(delivery.receipt)}
    if kind == "extend":
        body["visibility"], operation.lifetime_ns = VISIBILITY_SECONDS, delivery.lifetime_ns
    elif kind == "nack":
        # The model has no backoff.
        body["delay"] = 0
    async with caller.call(operation):
        operation.outcome = outcome_of((await poster.change(f"/queue/{kind}", **body))["ok"])
    return operation.outcome != "unknown"
