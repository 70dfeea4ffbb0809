"""Uses delivery limits, exceptions and holds over HTTP. No rate refills and no hold ends while it runs."""

from typing import Any

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

HOUR = 3600
#: One delivery in about three hours.
SLOW = 0.0001


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await limits_a_queue(ask)
        await limits_its_groups(ask)
        await makes_exceptions(ask)
        await holds_a_group(ask)
        await holds_a_queue(ask)
        await makes_mistakes(ask)


async def sends(ask: Asking, queue: str, payloads: str) -> None:
    """The first letter of each payload is its message group."""
    messages = [{"payload": each, "group": each[0]} for each in payloads.split()]
    await ask("POST /queue/enq_batch", queue=queue, messages=messages)


async def takes(ask: Asking, queue: str) -> list[dict[str, Any]]:
    """Returns the fields that identify each delivery."""
    # The name of the consumer counts towards `dead_bytes`, and its default depends on the client's address.
    answer = await ask("POST /queue/deq", queue=queue, max=10, visibility=HOUR, consumer="me")
    return [{name: each[name] for name in ("msg_id", "receipt")} for each in answer["messages"]]


async def limits_a_queue(ask: Asking) -> None:
    await ask("POST /queue/config", queue="exports", concurrency=2, per_second=SLOW, burst=3)
    await sends(ask, "exports", "a1 b1 c1 d1")
    running = await takes(ask, "exports")
    await ask("POST /queue/pop", queue="exports")
    await ask("GET /queue/stats", queue="exports")
    await ask("POST /queue/ack_batch", messages=running)
    await takes(ask, "exports")
    await ask("GET /queue/list", prefix="exports")
    await ask("POST /queue/config", queue="exports", concurrency=0, per_second=0, burst=0)
    await takes(ask, "exports")


async def limits_its_groups(ask: Asking) -> None:
    await ask("POST /queue/config", queue="mail", group_concurrency=2, group_per_second=SLOW, group_burst=3)
    await sends(ask, "mail", "a1 a2 a3 a4 b1")
    for _ in range(2):
        running = await takes(ask, "mail")
        await ask("GET /queue/stats", queue="mail")
        await ask("POST /queue/ack_batch", messages=running)


async def makes_exceptions(ask: Asking) -> None:
    await ask("POST /queue/config", queue="reports", group="a", concurrency=2)
    await ask("POST /queue/config", queue="reports", group="b", concurrency=0, per_second=SLOW, burst=3)
    await ask("POST /queue/config", queue="reports", group="c", paused=True)
    await sends(ask, "reports", "c1 c2 a1 a2 a3 b1 b2 b3 b4 d1 d2")
    await takes(ask, "reports")
    await ask("GET /queue/stats", queue="reports")
    page = await ask("GET /queue/exceptions", queue="reports", limit=2, headers={"Mufakat-Timeout-Ms": "30000"})
    await ask("GET /queue/exceptions", queue="reports", after=page["next"])
    await ask("POST /queue/config", queue="reports", group="c", reset=True)
    await takes(ask, "reports")
    await ask("GET /queue/exceptions", queue="reports")
    await ask("GET /queue/exceptions", queue="missing")


async def holds_a_group(ask: Asking) -> None:
    await ask("POST /queue/config", queue="calls", group_concurrency=0)
    await sends(ask, "calls", "a1 b1")
    first, second = await takes(ask, "calls")
    await ask("POST /queue/nack", **first, hold="group", delay=HOUR)
    await ask("POST /queue/reject", **second, hold="group", delay=HOUR)
    await sends(ask, "calls", "a2 b2 c1")
    await takes(ask, "calls")
    await ask("GET /queue/stats", queue="calls")
    await ask("GET /queue/exceptions", queue="calls")
    await ask("POST /queue/config", queue="calls", group="b", paused=False)
    await takes(ask, "calls")


async def holds_a_queue(ask: Asking) -> None:
    for path in ("nack", "reject"):
        await sends(ask, path, "a1")
        (running,) = await takes(ask, path)
        await ask(f"POST /queue/{path}", **running, hold="queue", delay=HOUR)
        await sends(ask, path, "b1")
        await takes(ask, path)
        await ask("GET /queue/stats", queue=path)
        await ask("POST /queue/config", queue=path, paused=False)
        await takes(ask, path)


async def makes_mistakes(ask: Asking) -> None:
    await ask("POST /queue/config", queue="orders.fifo", group_concurrency=2)
    await ask("POST /queue/config", queue="wrong", concurrency=-1)
    await ask("POST /queue/config", queue="wrong", group="a", max_messages=1)
    await ask("POST /queue/config", queue="wrong", reset=True)
    await ask("POST /queue/push", queue="wrong", payload="has no group")
    (running,) = await takes(ask, "wrong")
    await ask("POST /queue/nack", **running, hold="group", delay=HOUR)
    await ask("POST /queue/nack", **running, hold="queue")
    await ask("POST /queue/ack", **running)
