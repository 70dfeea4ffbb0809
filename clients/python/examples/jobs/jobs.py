"""Example shop that never oversells and never loses an accepted order, even if processes crash.

    python jobs.py web       accepts orders and shows the stock
    python jobs.py worker    packs orders and books a delivery each night (start four)

Each order and delivery has a unique name. The database stores the name in the same transaction as the change, so a
repeated request has no effect. The queue redelivers an order until a worker has packed it.
"""

import asyncio
import os
import sqlite3
import sys
from contextlib import suppress

from aiohttp import web

import mufakat

mk = mufakat.connect(os.environ.get("NODES", "http://localhost:8000"))
orders = mk.queue("shop orders", visibility=5)  # A dead worker's orders are redelivered within 5 seconds.
deliveries = mk.queue("shop deliveries")
stock = mk.cache(prefix="stock:")

database = sqlite3.connect(os.environ.get("DATABASE", "shop.db"))
database.execute("CREATE TABLE IF NOT EXISTS stock (item TEXT PRIMARY KEY, count INTEGER)")
database.execute("CREATE TABLE IF NOT EXISTS booked (name TEXT PRIMARY KEY, item TEXT, is_packed BOOLEAN)")


def book(name: str, item: str, count: int) -> bool:
    """Adds `count` items to the stock, or removes them if negative. Returns False if the stock is too low."""
    with database:  # One transaction, so that two orders cannot get the same items.
        if database.execute("INSERT OR IGNORE INTO booked VALUES (?, ?, ?)", (name, item, count > 0)).rowcount:
            database.execute("INSERT OR IGNORE INTO stock VALUES (?, 0)", (item,))
            change = "UPDATE stock SET count = count + ?1 WHERE item = ?2 AND count + ?1 >= 0"
            if not database.execute(change, (count, item)).rowcount:
                database.rollback()
                return False
    return True


async def send(name: str, item: str) -> None:
    await orders.send([name, item], dedup_id=name)  # Skipped if the order is already in the queue.


# Web server


@stock.cached(key="{item}", ttl=3600)
async def in_stock(item: str) -> int:
    found = database.execute("SELECT count FROM stock WHERE item = ?", (item,)).fetchone()
    return int(found[0]) if found else 0


async def show(request: web.Request) -> web.Response:
    return web.json_response({"count": await in_stock(request.match_info["item"])})


async def order(request: web.Request) -> web.Response:
    """Accepts an order. The customer's program chooses its name, and retries until it gets a response."""
    match await request.json():
        case {"item": str(item), "count": int(count)} if 0 < count <= 1_000:
            name = f"order {request.match_info['name']}"
        case _:
            raise web.HTTPBadRequest(text='Expected an order like {"item": "tea", "count": 1}, with count 1 to 1000.')
    if not book(name, item, -count):
        return web.json_response({"refused": name}, status=409)
    await send(name, item)
    return web.json_response({"accepted": name}, status=202)


def shop() -> web.Application:
    app = web.Application()
    app.add_routes([web.get("/stock/{item}", show), web.put("/orders/{name}", order)])
    app.on_cleanup.append(lambda _: mk.close())
    return app


# Workers


@orders.worker()
async def pack(order: list[str]) -> None:
    name, item = order
    with database:
        database.execute("UPDATE booked SET is_packed = TRUE WHERE name = ?", (name,))
    await stock.delete(item)


async def deliver() -> None:
    async for message in deliveries.consume():
        async with message:
            book(f"delivery {message.id}", message.payload, 100)
            await stock.delete(message.payload)
            # A web process may have crashed between booking an order and enqueueing it.
            for row in database.execute("SELECT name, item FROM booked WHERE NOT is_packed").fetchall():
                await send(*row)


async def work() -> None:
    async with mk, asyncio.TaskGroup() as group:
        book("first delivery", "tea", 100)
        await stock.delete("tea")
        await deliveries.schedule("shop delivery", payload="tea", cron="0 0 * * *")
        group.create_task(mk.run())
        group.create_task(deliver())


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):  # Run until Ctrl-C.
        match sys.argv[1]:
            case "web":
                web.run_app(shop(), host="localhost", port=int(os.environ.get("PORT", 8080)))
            case "worker":
                asyncio.run(work())
