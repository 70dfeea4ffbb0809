"""Uses the monitoring and admin routes over HTTP, and sends invalid requests."""

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

GROUPS = ("lock", "queue", "cache")


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await watches_over_nodes(ask)
        await changes_members(ask)
        await sets_limits(ask)
        await takes_backups(ask)
        await makes_mistakes(ask)


async def watches_over_nodes(ask: Asking) -> None:
    for path in ("/health", "/livez", "/readyz", "/status", "/elections"):
        await ask(f"GET {path}", is_of_moment=True)
    await ask("GET /elections", group="lock", is_of_moment=True)
    await ask.wait("/history", lambda history: history["columns"]["lock.requests_per_s"])
    await ask("GET /history", samples=2, is_of_moment=True)
    for path in ("/", "/docs", "/openapi.json"):
        async with ask.session.get(path) as answer:
            ask.told(f"GET {path}", [answer.status, answer.content_type])


async def changes_members(ask: Asking) -> None:
    await ask("GET /admin/members")
    await ask("GET /admin/members", group="lock")
    other = {"id": "node9", "address": "127.0.0.1:9"}
    await ask("POST /admin/members", add=other | {"group": "lock"})
    await ask("POST /admin/members", remove={"id": "node9", "group": "lock"})
    await ask("POST /admin/members", remove={"id": "node9"})
    await ask("POST /admin/members", add={"id": "node9", "address": "127.0.0.1:9", "group": "none"})


async def sets_limits(ask: Asking) -> None:
    for group in GROUPS:
        await ask("GET /admin/limits", group=group, is_of_moment=True)
    for value in (5, None, -1):
        await ask("POST /admin/limits", limits={"waiters_max": value}, group="lock", is_of_moment=True)


async def takes_backups(ask: Asking) -> None:
    for group in GROUPS:
        await ask("GET /admin/backup", group=group)
        await ask("GET /admin/hash", group=group)
    await ask("GET /admin/hash")
    await ask("POST /admin/repair", group="lock")
    await ask("POST /admin/repair")


async def makes_mistakes(ask: Asking) -> None:
    json = {"Content-Type": "application/json"}
    await ask.send("no JSON", "POST", "/lock/acquire", "{", json)
    await ask.send("text", "POST", "/lock/acquire", "{}", {"Content-Type": "text/plain"})
    await ask("POST /lock/acquire", key="a", client_id="b", unknown=1)
    await ask("POST /lock/acquire", key="a")
    await ask("POST /lock/acquire", key="a", client_id="b", wait="1")
    await ask("GET /lock/status")
    await ask("GET /lock/aquire")
    await ask("GET /lock/acquire")
    await ask("POST /cache/put", key="large", val="x" * 1_200_000)
    async with ask.session.options("/lock/acquire") as answer:
        ask.told("OPTIONS /lock/acquire", [answer.status, answer.headers["Allow"]])
    async with ask.session.head("/health") as answer:
        ask.told("HEAD /health", answer.status)
