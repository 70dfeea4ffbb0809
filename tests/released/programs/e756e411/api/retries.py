"""Relies on the default backoff and on kept dead letters, snoozes jobs, and sends trace headers."""

from typing import Any

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

from .streams import Stream

HOUR = 3600


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await retries(ask)
        await snoozes(ask)
        await keeps_dead_letters(ask)
        await deduplicates(ask)
        await traces(ask)
        await consumes(ask)


def delivery(message: Any) -> dict[str, str]:
    return {"msg_id": message["msg_id"], "receipt": message["receipt"]}


async def retries(ask: Asking) -> None:
    await ask("POST /queue/push", queue="mail", payload=1)
    message = await ask("POST /queue/deq", queue="mail")
    for operation in ("nack", "reject", "extend"):
        await ask(f"POST /queue/{operation}", msg_id=message["msg_id"])
    await ask("POST /queue/nack", **delivery(message))
    for delay in ({}, {"delay": 0}):
        await ask("POST /queue/nack", **delivery(await ask("POST /queue/deq", queue="mail", wait=30)), **delay)
    limits = {"max_bytes": 9_000, "max_dead": 5, "max_dead_bytes": 9_000, "dead_ttl": HOUR, "retry_delay": 2}
    for settings in (limits, dict.fromkeys(limits, "default")):
        await ask("POST /queue/config", queue="mail", **settings)
        await ask("GET /queue/stats", queue="mail")


async def snoozes(ask: Asking) -> None:
    """Neither a snooze nor a hold uses the only attempt."""
    await ask("POST /queue/config", queue="payouts", max_deliveries=1, visibility=HOUR)
    await ask("POST /queue/push", queue="payouts", payload=1, group="acme")
    for pause in ({"snooze": True, "delay": 0.1}, {"hold": "group", "delay": 0.1}, {"snooze": True, "delay": HOUR}):
        await ask("POST /queue/nack", **delivery(await ask("POST /queue/deq", queue="payouts", wait=30)), **pause)
    await ask("GET /queue/peek", queue="payouts", state="delayed")
    await ask("GET /queue/list", prefix="payouts")


async def keeps_dead_letters(ask: Asking) -> None:
    await ask("POST /queue/config", queue="failing", max_bytes=1_500)
    for _ in range(2):
        await ask("POST /queue/push", queue="failing", payload="x" * 800)
        message = await ask("POST /queue/deq", queue="failing", consumer="me", is_of_moment=True)
        await ask("POST /queue/reject", **delivery(message))
    await ask("POST /queue/push", queue="failing", payload=1)
    ask.told("too many dead letters", (await ask("GET /queue/stats", queue="failing"))["dead_fullness"] > 1)


async def deduplicates(ask: Asking) -> None:
    rebuild = {"queue": "indexes", "payload": 1, "dedup_id": "shop", "dedup": "until_started"}
    for _ in range(2):
        await ask("POST /queue/push", **rebuild)
    await ask("POST /queue/deq", queue="indexes", visibility=HOUR)
    await ask("POST /queue/push", **rebuild)
    await ask("POST /queue/schedule", name="rebuild", every=86_400, **rebuild)
    await ask("GET /queue/schedules", queue="indexes")
    await ask("GET /queue/schedules", queue="mail")


async def traces(ask: Asking) -> None:
    for trace in ("first try", "second try"):
        key = {"Idempotency-Key": "traced"}
        await ask("POST /queue/push", queue="traced", payload=1, trace_headers={"trace": trace}, headers=key)
    traced = {"trace_headers": {"trace": "of the request"}}
    await ask.post("/queue/enq", queue="traced", value=2, headers={"trace": "of the message"}, **traced)
    await ask("POST /queue/enq_batch", queue="traced", messages=[{"payload": 3, **traced}])
    first, *_ = (await ask("POST /queue/deq", queue="traced", max=9, visibility=HOUR))["messages"]
    await ask("POST /queue/ack", **delivery(first), then=[{"queue": "traced", "payload": 4, **traced}])
    await ask("POST /queue/deq", queue="traced", visibility=HOUR)


async def consumes(ask: Asking) -> None:
    await ask("POST /queue/config", queue="once", max_deliveries=1, visibility=HOUR)
    await ask("POST /queue/enq_batch", queue="once", messages=[{"payload": 1, "group": name} for name in "ab"])
    async with ask.session.ws_connect("/stream") as socket:
        stream = Stream(ask, socket)
        await stream.next("the greeting", is_told=False)
        await stream.ask([1, "queue.consume", {"queue": "once"}, {"credit": 1}])
        await stream.next("queue.consume queue")
        await ask("POST /queue/deq", queue="once", max=2)
