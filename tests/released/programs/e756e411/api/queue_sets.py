"""Receives from lists of queues and from prefixes, over HTTP and over the stream."""

import asyncio
from typing import Any

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

from .streams import Stream

HOUR = 3600


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await takes_turns(ask)
        await skips_queues(ask)
        await waits_for_a_new_queue(ask)
        await subscribes(ask, "list:", queues=["list:b", "list:a"])
        await subscribes(ask, "strict:", queues=["strict:b", "strict:a"], strict=True)
        await subscribes(ask, "prefix:", prefix="prefix:")
        await makes_mistakes(ask)


async def fills(ask: Asking, *queues: str) -> None:
    for queue in queues:
        await ask("POST /queue/enq_batch", queue=queue, messages=[{"payload": 1}, {"payload": 2}])


async def takes_turns(ask: Asking) -> None:
    await fills(ask, "a", "b", "high", "low")
    for _ in range(2):
        await ask("POST /queue/deq", queues=["a", "b", "missing"], visibility=HOUR, headers={"Idempotency-Key": "a"})
    async with ask.at(1) as other:
        await other("POST /queue/deq", queues=["b", "a"], max=10, visibility=HOUR)
    await ask("POST /queue/deq", queues=["a", "b"])
    await ask("POST /queue/deq", queues=["low", "high"], strict=True, max=3, visibility=HOUR)


async def skips_queues(ask: Asking) -> None:
    """A prefix skips a dead-letter queue, but a list may name it. Each queue keeps its limits."""
    await ask("POST /queue/config", queue="team:limited", concurrency=1, dead_letter_queue="team:failed")
    await ask("POST /queue/config", queue="team:paused", paused=True)
    await fills(ask, "team:limited", "team:failed", "team:paused", "team:plain", "teams")
    await ask("POST /queue/deq", prefix="team:", max=10, visibility=HOUR)
    await ask("POST /queue/deq", queues=["team:failed", "team:paused"], max=10, visibility=HOUR)


async def waits_for_a_new_queue(ask: Asking) -> None:
    async with ask.at(1) as other:
        waiting = asyncio.create_task(other("POST /queue/deq", prefix="new:", wait=60, visibility=HOUR))
        await ask("POST /queue/push", queue="new:a", payload=1)
        await waiting


async def subscribes(ask: Asking, beginning: str, **source: Any) -> None:
    await fills(ask, f"{beginning}a", f"{beginning}b")
    async with ask.session.ws_connect("/stream") as socket:
        stream = Stream(ask, socket)
        await stream.next("the greeting", is_told=False)
        await stream.ask([1, "queue.consume", {**source, "visibility": HOUR}, {"credit": 4}])
        received = [(await stream.next(" ".join(["queue.consume", *source])))["data"] for _ in range(4)]
        deliveries = [{name: each[name] for name in ("msg_id", "receipt")} for each in received]
        await stream.ask([2, "queue.ack_batch", {"messages": deliveries}])
        await stream.next("queue.ack_batch over /stream")
        await stream.ask([3, "queue.deq", source])
        await stream.next("queue.deq over /stream")


async def makes_mistakes(ask: Asking) -> None:
    await ask("POST /queue/deq", queues=[])
    await ask("POST /queue/deq", prefix="")
    await ask("POST /queue/deq", queue="a", queues=["b"])
    await ask("POST /queue/deq", queues=["a"], prefix="b")
    await ask("POST /queue/deq", prefix="a", strict=True)
