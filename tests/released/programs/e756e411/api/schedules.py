"""Uses queue schedules and moves over HTTP."""

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await schedules(ask)
        await moves(ask)


def key(name: str) -> dict[str, str]:
    return {"Idempotency-Key": name}


async def schedules(ask: Asking) -> None:
    for _ in range(2):
        await ask(
            "POST /queue/schedule", name="report", queue="reports", payload={"of": "leap year"}, cron="0 8 29 2 *",
            zone="Europe/Berlin", missed="all", delay=1, priority=3, ttl=600, headers=key("schedule"),
        )  # fmt: skip
    await ask("POST /queue/schedule", name="wrong", queue="reports", payload=0, cron="every day")
    await ask("POST /queue/schedule", name="wrong", queue="reports", payload=0)
    await ask("POST /queue/schedule", name="tick", queue="ticks", payload="tick", every=3)
    await ask("POST /queue/deq", queue="ticks", wait=30)
    await ask("GET /queue/schedules", prefix="rep", limit=1)
    await ask("GET /queue/schedules", after="report")
    await ask("GET /queue/schedules", limit=1)
    for _ in range(2):
        await ask("POST /queue/unschedule", name="tick", headers=key("unschedule"))
    await ask("POST /queue/unschedule", name="tick")


async def moves(ask: Asking) -> None:
    await ask("POST /queue/enq_batch", queue="old", messages=[{"payload": each} for each in range(3)])
    for _ in range(2):
        await ask("POST /queue/move", queue="old", to="new", headers=key("move"))
    await ask.wait("/queue/moves?queue=old", lambda answer: answer["moves"][0]["state"] != "running")
    await ask("GET /queue/moves", queue="old")
    await ask("GET /queue/stats", queue="old")
    await ask("POST /queue/pop", queue="new")

    # These messages were never dead letters, so they have no queue to return to.
    failed = await ask("POST /queue/move", queue="new")
    await ask.wait("/queue/moves?queue=new", lambda answer: answer["moves"][0]["state"] != "running")
    await ask("GET /queue/moves", queue="new")
    await ask("POST /queue/cancel_move", move_id=failed["move_id"])

    await ask("POST /queue/enq_batch", queue="slow", messages=[{"payload": 0}] * 30)
    slow = await ask("POST /queue/move", queue="slow", to="new", per_second=1)
    await ask("POST /queue/move", queue="slow", to="new")
    await ask("POST /queue/cancel_move", move_id=slow["move_id"], headers=key("cancel"), is_of_moment=True)
    await ask("POST /queue/cancel_move", move_id="999")
