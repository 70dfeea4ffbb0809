"""Runs sweeps in the background, previews settings, and uses the new fields of schedules and deliveries."""

from operator import itemgetter

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

#: One step of a sweep handles 1,000 messages.
BATCHES, BATCH = 2, [{"payload": 1}] * 510


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await schedules(ask)
        await sweeps(ask)
        await fails_a_last_attempt(ask)
        await moves_a_blocked_group(ask)


async def schedules(ask: Asking) -> None:
    await ask("POST /queue/schedule", name="daily", queue="big", payload=1, every=86_400, group="g", dedup_id="one")
    await ask("GET /queue/schedules")


async def fill(ask: Asking) -> None:
    async with Asking(ask.addresses, Told()) as unrecorded:
        for _ in range(BATCHES):
            await unrecorded("POST /queue/enq_batch", queue="big", messages=BATCH)


async def sweep(ask: Asking, operation: str) -> None:
    started = await ask(f"POST /queue/{operation}", queue="big", background=True)
    await ask.wait("/queue/sweeps?queue=big", lambda found: found["sweeps"][0]["state"] == "completed")
    await ask("GET /queue/sweeps", queue="big", sweep_id=started["sweep_id"])


async def sweeps(ask: Asking) -> None:
    await ask("POST /queue/config", queue="big", max_deliveries=1)
    await fill(ask)
    async with Asking(ask.addresses, Told()) as unrecorded:
        for _ in range(BATCHES):
            await unrecorded("POST /queue/deq", queue="big", max=len(BATCH), visibility=1)
    await ask.wait("/queue/stats?queue=big", lambda stats: stats["dead"] == BATCHES * len(BATCH))
    await ask("POST /queue/config", queue="big", max_dead=20, message_ttl=600, dry_run=True)
    await ask("POST /queue/config", queue="big", max_messages=1_010)
    await sweep(ask, "redrive")
    await ask("POST /queue/redrive", queue="big")
    await sweep(ask, "purge")
    await ask("POST /queue/config", queue="big", max_messages=2_000)
    await fill(ask)
    await sweep(ask, "delete")


async def fails_a_last_attempt(ask: Asking) -> None:
    await ask("POST /queue/config", queue="failing", dead_letter_queue="failed")
    await ask("POST /queue/push", queue="failing", payload=1)
    message = await ask("POST /queue/deq", queue="failing")
    await ask(
        "POST /queue/extend", msg_id=message["msg_id"], receipt=message["receipt"], visibility=1, last_attempt=True
    )
    await ask.wait("/queue/stats?queue=failed", itemgetter("ready"))
    await ask("GET /queue/stats", queue="failing")
    await ask("GET /queue/list", prefix="failing", totals=True, is_of_moment=True)


async def moves_a_blocked_group(ask: Asking) -> None:
    await ask("POST /queue/enq_batch", queue="from", messages=[{"payload": 1, "group": "g"}] * 2)
    message = await ask("POST /queue/deq", queue="from")
    await ask("POST /queue/move", queue="from", to="to")
    await ask("GET /queue/moves", queue="from")
    await ask("POST /queue/ack", msg_id=message["msg_id"])
    await ask.wait("/queue/moves?queue=from", lambda found: found["moves"][0]["state"] == "completed")
    await ask("GET /queue/moves", queue="from")
