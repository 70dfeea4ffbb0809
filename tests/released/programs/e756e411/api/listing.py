"""Sorts the queues in the new orders, reads their activity, and lists the failing schedules."""

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

HOUR = 3600


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await sorts(ask)
        await ask("GET /queue/activity", headers={"Mufakat-Timeout-Ms": "30000"})
        await ask("GET /queue/activity", after="large")
        await finds_a_failing_schedule(ask)


async def sorts(ask: Asking) -> None:
    await ask("POST /queue/config", queue="failing", dead_letter_queue="failed")
    for queue, payload in (("failing", 1), ("large", "x" * 2_000), ("slow", 1)):
        await ask("POST /queue/push", queue=queue, payload=payload)
    failed = await ask("POST /queue/deq", queue="failing", visibility=HOUR)
    await ask("POST /queue/reject", msg_id=failed["msg_id"], receipt=failed["receipt"])
    await ask("POST /queue/deq", queue="slow", visibility=HOUR)
    for order in ("running", "bytes", "dead_letters"):
        async with ask.session.get("/queue/list", params={"sort": order}) as response:
            ask.told(f"the first queue by {order}", (await response.json())["queues"][0]["queue"])


async def finds_a_failing_schedule(ask: Asking) -> None:
    await ask("POST /queue/config", queue="large", max_messages=1)
    await ask("POST /queue/schedule", name="refused", queue="large", payload=1, every=1)
    await ask("POST /queue/schedule", name="leap year", queue="reports", payload=1, cron="0 8 29 2 *")
    await ask.wait("/queue/schedules?prefix=refused", lambda answer: answer["schedules"][0]["last_outcome"])
    async with ask.session.get("/queue/schedules?failing=true") as response:
        ask.told("GET /queue/schedules failing", [each["name"] for each in (await response.json())["schedules"]])
