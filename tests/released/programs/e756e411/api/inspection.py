"""Inspects message groups and dead letters, and changes only what it has seen."""

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

from .retries import HOUR, delivery

TIMEOUT = {"Mufakat-Timeout-Ms": "30000"}


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await serves_one_group(ask)
        await spares_later_messages(ask)
        await returns_dead_letters(ask)
        await changes_known_versions(ask)
        await sweeps_a_group(ask)


async def send(ask: Asking, queue: str, *groups: str) -> list[str]:
    messages = [{"payload": group, "group": group} for group in groups]
    return (await ask("POST /queue/enq_batch", queue=queue, messages=messages))["msg_ids"]


async def reject(ask: Asking, queue: str, reason: str = "broken") -> None:
    """The size of a dead letter includes its consumer, whose default name is the client's address."""
    message = await ask("POST /queue/deq", queue=queue, consumer="me")
    await ask("POST /queue/reject", **delivery(message), reason=reason)


async def move(ask: Asking, queue: str, **fields: str) -> None:
    await ask("POST /queue/move", queue=queue, is_of_moment=True, **fields)
    await ask.wait(f"/queue/moves?queue={queue}", lambda found: found["moves"][0]["state"] == "completed")
    await ask("GET /queue/moves", queue=queue)


async def serves_one_group(ask: Asking) -> None:
    first, *_ = await send(ask, "imports", "acme", "beta", "acme", "acme", "beta", "acme")
    for _ in range(2):
        await reject(ask, "imports")
    await ask("GET /queue/groups", queue="imports", limit=5, headers=TIMEOUT)
    await ask("GET /queue/stats", queue="imports", group="beta")
    await ask("GET /queue/peek", queue="imports", group="beta")
    await ask("GET /queue/peek", queue="other", msg_id=first)
    await ask("POST /queue/redrive", queue="imports", group="beta")
    await move(ask, "imports", to="slow", group="beta")
    for group in ("", "beta", "acme"):
        await ask("POST /queue/purge", queue="imports", group=group)
    running = await ask("POST /queue/deq", queue="slow", visibility=HOUR)
    await ask("GET /queue/peek", queue="slow", state="in_flight")
    for queue in ("imports", "slow"):
        cancelled = await ask("POST /queue/cancel", msg_ids=[running["msg_id"]], queue=queue, is_of_moment=True)
        ask.told(f"the cancellation in {queue}", [each["state"] for each in cancelled["results"]])


async def spares_later_messages(ask: Asking) -> None:
    await send(ask, "orders", "dead", "seen")
    await reject(ask, "orders")
    mark = (await ask("GET /queue/stats", queue="orders"))["mark"]
    await send(ask, "orders", "later")
    for operation in ("delete", "redrive", "purge"):
        await ask(f"POST /queue/{operation}", queue="orders", as_of=mark)
    await ask("GET /queue/peek", queue="orders")


async def returns_dead_letters(ask: Asking) -> None:
    for queue in ("bills", "mail"):
        await ask("POST /queue/config", queue=queue, dead_letter_queue="failed")
        await send(ask, queue, queue)
        await reject(ask, queue, f"no server for {queue}")
    mark = (await ask("GET /queue/sources", queue="failed", limit=5, headers=TIMEOUT))["mark"]
    await ask("GET /queue/peek", queue="failed", search="server for mail")
    await ask("GET /queue/peek", queue="failed", source="bills")
    await move(ask, "failed", source="bills", as_of=mark)
    await ask("POST /queue/delete", queue="mail")
    await ask("POST /queue/deq", prefix="fail")
    await ask("POST /queue/deq", queue="bills")


async def changes_known_versions(ask: Asking) -> None:
    await ask("POST /queue/config", queue="exports", group="acme", concurrency=2)
    (exception,) = (await ask("GET /queue/exceptions", queue="exports", group="acme"))["exceptions"]
    for concurrency in (3, 4):
        seen = exception["settings_version"]
        await ask("POST /queue/config", queue="exports", group="acme", concurrency=concurrency, if_version=seen)
    versions = []
    for payload in ("old", "new"):
        await ask("POST /queue/schedule", name="daily", queue="exports", payload=payload, every=86_400)
        versions += [each["version"] for each in (await ask("GET /queue/schedules"))["schedules"]]
    for version in versions:
        await ask("POST /queue/unschedule", name="daily", if_version=version)


async def sweeps_a_group(ask: Asking) -> None:
    """One step of a sweep handles 1,000 messages."""
    async with Asking(ask.addresses, Told()) as unrecorded:
        for _ in range(2):
            await send(unrecorded, "big", "small", *["large"] * 510)
    await ask("POST /queue/purge", queue="big", group="large")
    await ask("GET /queue/sweeps", queue="big")
