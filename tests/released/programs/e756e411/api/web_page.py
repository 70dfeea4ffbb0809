"""Uses the routes of the web page: search, histories, backups and client connections."""

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told, kinds_of

from .streams import Stream


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await inspects(ask)
        await takes_a_backup(ask)
        await closes_a_connection(ask)


async def inspects(ask: Asking) -> None:
    async with ask.session.get("/status") as response:
        ask.told("GET /status", {"answer": {"too_new": (await response.json())["too_new"]}})
    for key in ("user:1", "order:1"):
        await ask("POST /cache/put", key=key, val=1)
    await ask("GET /cache/line", key="user:1", is_of_moment=True)
    found = await ask("GET /cache/lines", contains="ser", is_of_moment=True)
    ask.told("the lines found", [[line["key"], line["type"]] for line in found["lines"]])
    for service, field in (("cache", "prefix"), ("lock", "key"), ("lock", "name"), ("queue", "queue")):
        await ask(f"POST /{service}/history", **{field: f"a {field}"}, is_of_moment=True)


async def takes_a_backup(ask: Asking) -> None:
    async with ask.session.ws_connect("/stream?node=node3&via=node2") as socket:
        stream = Stream(ask, socket)
        await stream.next("the greeting of /stream?node=&via=")
        await stream.ask([1, "admin.backup_parts", {"group": "lock"}, {"credit": 10}])
        for _ in range(2):
            event = await stream.next("", is_told=False)
            ask.told("admin.backup_parts group", {"answer": {event["event"]: kinds_of(event["data"])}})
    await ask("GET /admin/backup", group="lock")
    await ask.wait("/backups?group=lock", lambda backups: (backups["groups"].get("lock") or {}).get("taken_at"))
    await ask("GET /backups", group="lock", is_of_moment=True)


async def closes_a_connection(ask: Asking) -> None:
    async with ask.session.ws_connect("/stream", headers={"User-Agent": "unwanted"}) as socket:
        await Stream(ask, socket).next("the greeting", is_told=False)
        found = await ask("GET /admin/connections", contains="unwanted", limit=1, is_of_moment=True)
        await ask("POST /admin/connections/close", id=found["connections"][0]["id"], is_of_moment=True)
        ask.told("messages until the connection ends", [message.data async for message in socket])
