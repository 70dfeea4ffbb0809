"""Uses all HTTP operations of this release."""

import asyncio
from operator import itemgetter

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told
from tests.released.programs.watching import Watching

AGAIN = {"Idempotency-Key": "x y~1"}


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await locks(ask)
        await queues(ask)
        await dead_letters(ask)
        await cache(ask)
        await leases(ask)
        await watches(ask)
        await nodes(ask)


async def locks(ask: Asking) -> None:
    held = await ask("POST /lock/acquire", key="a", client_id="1", mode="X", ttl=100, wait=0)
    await ask("POST /lock/acquire", name="a", owner="2", mode="exclusive", wait=0.2)
    await ask("POST /lock/renew", key="a", client_id="1", ttl=50)
    await ask("POST /lock/validate", key="a", token=held["token"])
    await ask("POST /lock/release", name="a", owner="1", mode="exclusive")
    await ask("POST /lock/release", key="a", client_id="1")
    await ask("POST /lock/acquire", key="a", client_id="2")
    await ask("POST /lock/validate", key="a", token=held["token"])
    await ask("POST /lock/acquire", name="s", owner="1", mode="shared")
    await ask("POST /lock/acquire", key="s", client_id="2", mode="S")
    await ask("POST /lock/acquire", key="s", client_id="2", mode="X")
    await ask("GET /lock/status", key="s")
    await ask("GET /lock/status", name="none")
    await ask("GET /lock/list", prefix="", limit=1)
    await ask("GET /lock/list", after="a")
    await ask("POST /lock/force_release", key="s", client_id="1")
    await ask("POST /lock/force_release", key="s")
    await ask("POST /lock/acquire", key="fork 1", client_id="p")
    await ask("POST /lock/acquire", key="fork 2", client_id="q")
    async with ask.at(0) as other:
        waiting = asyncio.create_task(other("POST /lock/acquire", key="fork 2", client_id="p", wait=30))
        await ask.wait("/lock/status?key=fork%202", itemgetter("waiters"))
        await ask("POST /lock/acquire", key="fork 1", client_id="q", wait=30)
        await ask("POST /lock/release", key="fork 2", client_id="q")
        await waiting


async def queues(ask: Asking) -> None:
    await ask("POST /queue/enq", value={"x": 1}, key="k", queue="q", delay=0, priority=3, ttl=100)
    await ask("POST /queue/push", queue="q", payload=[1], delay=0, priority=0, ttl=50)
    await ask("POST /queue/push", queue="q", payload=2, delay=1000)
    messages = [{"value": 1, "key": "k"}, {"payload": 2, "queue": "q", "priority": 9}]
    await ask("POST /queue/enq_batch", messages=messages, queue="b")
    for state in ("ready", "delayed"):
        await ask("GET /queue/peek", queue="q", state=state, limit=5)
    one = await ask("POST /queue/deq", queue="q", max=1, wait=0, visibility=30, payload=None)
    rest = await ask("POST /queue/deq", queue="q", max=5)
    await ask("GET /queue/peek", queue="q", state="in_flight")
    await ask("POST /queue/deq")
    await ask("POST /queue/deq", queue="none", max=3)
    this = {"msg_id": one["msg_id"], "receipt": one["receipt"], "queue": "q"}
    await ask("POST /queue/extend", **this, visibility=20)
    await ask("POST /queue/nack", **this, delay=0)
    again = await ask("POST /queue/deq", queue="q")
    await ask("POST /queue/ack", **this)
    await ask("POST /queue/ack", **this | {"receipt": again["receipt"]})
    await ask("POST /queue/ack", msg_id=one["msg_id"])
    await ask("POST /queue/ack", messages=[rest["messages"][0]["msg_id"]])
    await ask("POST /queue/ack_batch", messages=[{"msg_id": rest["messages"][1]["msg_id"]}, "999"], queue="q")
    await ask("GET /queue/stats", queue="q")
    await ask("GET /queue/list", prefix="", limit=1)
    await ask("GET /queue/list", after="b")


async def dead_letters(ask: Asking) -> None:
    await ask("POST /queue/push", queue="r", payload=1, headers=AGAIN)
    await ask("POST /queue/push", queue="r", payload=1, headers=AGAIN)
    one = await ask("POST /queue/deq", queue="r")
    await ask("POST /queue/reject", msg_id=one["msg_id"], receipt=one["receipt"], queue="r")
    await ask("GET /queue/peek", queue="r", state="dead")
    await ask("POST /queue/redrive", queue="r")
    await ask("POST /queue/pop", queue="r", wait=0, payload=None)
    await ask("POST /queue/pop", queue="r")
    limits = {"max_deliveries": 5, "max_messages": 1, "max_bytes": 100_000, "message_ttl": 1000}
    await ask("POST /queue/config", queue="r", visibility=40, **limits, paused=False)
    await ask("POST /queue/push", queue="r", payload=1)
    await ask("POST /queue/push", queue="r", payload=1)


async def cache(ask: Asking) -> None:
    await ask("POST /cache/put", key="k", val={"a": 1}, ttl=100, if_version=0, tags=["t"])
    await ask("POST /cache/write", key="w", value=1, ttl=100, if_version=0, tags=["t"])
    await ask("POST /cache/put", key="k", val=1, if_version=0)
    await ask("POST /cache/get", key="k")
    await ask("POST /cache/get", key="k", stale_ok=True)
    await ask("POST /cache/get", key="none")
    await ask("GET /cache/read", key="k")
    await ask("GET /cache/read", key="k", stale_ok=True)
    await ask("GET /cache/read", key="none")
    await ask("POST /cache/delete", key="k", if_version=999_999)
    await ask("POST /cache/delete", key="w")
    await ask("POST /cache/delete", key="w")
    await ask("POST /cache/incr", key="n")
    await ask("POST /cache/incr", key="n", by=2**63 - 2, ttl=50)
    await ask("POST /cache/incr", key="n")
    await ask("POST /cache/incr", key="k")
    items = [{"key": "m", "val": 1}, {"key": "n", "value": 2, "ttl": 9, "tags": ["t"]}]
    await ask("POST /cache/mput", items=items)
    await ask("POST /cache/mget", keys=["m", "none"])
    await ask("GET /cache/line", key="m")
    await ask("GET /cache/line", key="none")
    await ask("GET /cache/lines", prefix="", limit=1, after="k")
    await ask("POST /cache/invalidate", tag="t")


async def leases(ask: Asking) -> None:
    mine = await ask("POST /cache/get", key="fill", wait=0, lease_ttl=5)
    await ask("POST /cache/get", key="fill", wait=0.1)
    await ask("GET /cache/read", key="fill", wait=0.1, lease_ttl=5)
    await ask("POST /cache/put", key="fill", val=1, lease=mine["lease"])
    await ask("POST /cache/put", key="fill", val=1, lease=mine["lease"])
    mine = await ask("GET /cache/read", key="fill too", lease_ttl=5)
    await ask("POST /cache/delete", key="fill too", lease=mine["lease"])


async def watches(ask: Asking) -> None:
    async with Watching(ask, key="seen") as watching:
        first = await watching.next()
        await ask("POST /cache/put", key="seen", val=1)
        await ask("POST /cache/delete", key="seen")
        await watching.next()
        await watching.next()
    async with Watching(ask, prefix="se", since=first) as watching:
        for _ in range(3):
            await watching.next()


async def nodes(ask: Asking) -> None:
    for path in ("/health", "/livez", "/readyz", "/status", "/admin/members"):
        await ask(f"GET {path}", is_of_moment=True)
    await ask("GET /metrics", format="json", is_of_moment=True)
    async with ask.session.get("/metrics") as answer:
        lines = (await answer.text()).splitlines()
    ask.told("GET /metrics", [line.removeprefix("# TYPE ") for line in lines if line.startswith("# TYPE")])
    other = {"id": "node9", "address": "127.0.0.1:9", "group": "lock"}
    await ask("POST /admin/members", add=other, is_of_moment=True)
    await ask("POST /admin/members", remove={"id": "node9", "group": "lock"}, is_of_moment=True)
    await ask("POST /admin/members", remove={"id": "node9"})
    await ask("GET /admin/backup", group="lock")
    await ask("GET /admin/hash", group="lock")
    await ask("POST /admin/repair", group="lock")
    await ask("POST /lock/acquire", key="a", client_id="b", unknown=1)
    await ask("POST /lock/acquire", key="a")
    await ask("GET /lock/aquire")
    await ask("GET /lock/acquire")
    await ask("POST /cache/put", key="large", val="x" * 1_200_000)
