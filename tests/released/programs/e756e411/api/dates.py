"""Sends messages with a date in the past, and receives suspect messages."""

from operator import itemgetter

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

from .streams import Stream

LATE = {"payload": 1, "not_before": "2020-01-01T00:00:00Z"}


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await sends_late(ask)
        await receives_a_suspect(ask)


async def sends_late(ask: Asking) -> None:
    """Only types are recorded, because the wording of a warning may change."""
    await ask("POST /queue/push", queue="late", **LATE, is_of_moment=True)
    await ask("POST /queue/enq", queue="late", value=1, not_before=LATE["not_before"], is_of_moment=True)
    await ask("POST /queue/enq_batch", queue="late", messages=[LATE], is_of_moment=True)
    message = await ask("POST /queue/deq", queue="late", wait=30)
    await ask("POST /queue/ack", msg_id=message["msg_id"], then=[{"queue": "late", **LATE}], is_of_moment=True)


async def receives_a_suspect(ask: Asking) -> None:
    await ask("POST /queue/push", queue="crash", payload=1)
    for batch in ({}, {}, {}, {"max": 2}):
        await ask("POST /queue/deq", queue="crash", visibility=1, **batch)
        await ask.wait("/queue/stats?queue=crash", itemgetter("ready"))
    async with ask.session.ws_connect("/stream") as socket:
        stream = Stream(ask, socket)
        await stream.next("the greeting", is_told=False)
        await stream.ask([1, "queue.consume", {"queue": "crash"}, {"credit": 1}])
        await stream.next("queue.consume queue")
