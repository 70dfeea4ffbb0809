"""Uses queues over HTTP."""

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

AGAIN = {"Idempotency-Key": "x y~1"}


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await puts_in(ask)
        await takes_out(ask)
        await gives_back(ask)
        await acknowledges_many(ask)
        await looks_after_dead_letters(ask)
        await configures(ask)
        await clears_up(ask)


async def puts_in(ask: Asking) -> None:
    await ask("POST /queue/enq", value={"x": 1}, key="k", queue="in", delay=0, priority=3, ttl=100)
    await ask("POST /queue/enq", value=1)
    await ask("POST /queue/push", queue="in", payload=[1], delay=0, priority=0, ttl=50)
    await ask("POST /queue/push", queue="in", payload="later", delay=1000)
    messages = [
        {"value": 1, "key": "k", "delay": 0, "priority": 1, "ttl": 100},
        {"payload": 2, "queue": "in", "priority": 9},
    ]
    await ask("POST /queue/enq_batch", messages=messages, queue="batch")
    await ask("GET /queue/peek", queue="in", state="ready", limit=2)
    await ask("GET /queue/peek", queue="in", state="delayed")
    await ask("GET /queue/peek", queue="in", contains="la")
    found = await ask("GET /queue/peek", queue="in", state="ready", limit=1)
    await ask("GET /queue/peek", queue="in", state="ready", after=found["next"])
    await ask("GET /queue/peek", queue="in", msg_id=found["messages"][0]["msg_id"])
    for _ in range(2):
        await ask("POST /queue/push", queue="again", payload=1, headers=AGAIN)
    await ask("POST /queue/push", queue="again", payload=2, headers=AGAIN)


async def takes_out(ask: Asking) -> None:
    await ask("POST /queue/deq", queue="in", max=1, wait=0, visibility=30, consumer="me", payload=None)
    await ask("GET /queue/peek", queue="in", state="in_flight")
    await ask("POST /queue/deq", queue="in", max=5)
    await ask("POST /queue/deq")
    await ask.send("POST /queue/deq without a body", "POST", "/queue/deq")
    await ask("POST /queue/deq", queue="none", max=3, wait=0.1)
    await ask("POST /queue/push", queue="pop", payload={"a": None})
    await ask("POST /queue/pop", queue="pop", wait=0, payload=None)
    await ask("POST /queue/pop", queue="pop")


async def gives_back(ask: Asking) -> None:
    await ask("POST /queue/push", queue="back", payload=1)
    one = await ask("POST /queue/deq", queue="back")
    this = {"msg_id": one["msg_id"], "receipt": one["receipt"], "queue": "back"}
    await ask("POST /queue/extend", **this, visibility=20)
    await ask("POST /queue/nack", **this, delay=0)
    again = await ask("POST /queue/deq", queue="back")
    await ask("POST /queue/extend", **this, visibility=20)
    await ask("POST /queue/ack", **this)
    await ask("POST /queue/ack", **this | {"receipt": again["receipt"]})
    await ask("POST /queue/ack", msg_id=one["msg_id"])
    await ask("POST /queue/push", queue="back", payload=1)
    one = await ask("POST /queue/deq", queue="back")
    await ask("POST /queue/nack", msg_id=one["msg_id"], receipt=one["receipt"], delay=1000)


async def acknowledges_many(ask: Asking) -> None:
    put = await ask("POST /queue/enq_batch", messages=[{"payload": each} for each in range(5)], queue="many")
    came = (await ask("POST /queue/deq", queue="many", max=5))["messages"]
    ids = put["msg_ids"]
    await ask("POST /queue/ack", messages=ids[:1], queue="many")
    await ask("POST /queue/ack", messages=ids[:2])
    named = [{"msg_id": each["msg_id"], "receipt": each["receipt"]} for each in came]
    await ask("POST /queue/ack", messages=named[2:3])
    await ask("POST /queue/ack_batch", messages=named[3:4], queue="many")
    await ask("POST /queue/ack_batch", messages=[*ids[4:], "999999"])


async def looks_after_dead_letters(ask: Asking) -> None:
    for payload in range(3):
        await ask("POST /queue/push", queue="poison", payload=payload)
        one = await ask("POST /queue/deq", queue="poison")
        await ask("POST /queue/reject", msg_id=one["msg_id"], receipt=one["receipt"], queue="poison")
    await ask("GET /queue/peek", queue="poison", state="dead")
    await ask("POST /queue/redrive", queue="poison", msg_ids=[one["msg_id"]])
    await ask("POST /queue/redrive", queue="poison")
    await ask("POST /queue/redrive", queue="poison")


async def configures(ask: Asking) -> None:
    limits = {"max_messages": 100, "max_bytes": 100_000, "max_dead": 10, "max_dead_bytes": 1_000, "dead_ttl": 60}
    times = {"visibility": 40, "max_deliveries": 5, "message_ttl": 1000}
    await ask("POST /queue/config", queue="set", **times, **limits, paused=True)
    await ask("POST /queue/push", queue="set", payload=1)
    await ask("POST /queue/deq", queue="set")
    await ask("POST /queue/config", queue="set", message_ttl=0, paused=False, max_messages=1)
    await ask("POST /queue/push", queue="set", payload=2)
    await ask("GET /queue/stats", queue="set")
    await ask("GET /queue/stats")


async def clears_up(ask: Asking) -> None:
    await ask("GET /queue/list", prefix="p", limit=1)
    await ask("GET /queue/list", prefix="", after="many")
    await ask("POST /queue/purge", queue="poison", state="ready")
    await ask("POST /queue/purge", queue="back")
    await ask("POST /queue/delete", queue="poison")
    await ask("POST /queue/push", queue="busy", payload=1)
    await ask("POST /queue/deq", queue="busy")
    await ask("POST /queue/delete", queue="busy")
    await ask("POST /queue/delete", queue="busy", force=True)
    await ask("POST /queue/push", queue="never", payload=1, delay=100, ttl=50)
