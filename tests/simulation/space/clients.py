"""The client of a seed with small disks. It stores every kind of data, and remembers what it must remove."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count
from random import Random
from typing import Any

import aiohttp

from mufakat_server.services.simulation.world import World, WorldFailed
from tests.monitoring.actions import redis
from tests.simulation.space.layout import MIB, Layout

#: An operation that must succeed is retried for this long. That covers an election, and a node that catches up.
PATIENCE_S = 40.0
#: The data arrives at most at this rate, because the simulated nodes take no time to compute.
BYTES_PER_S = 20 * MIB
#: The kinds of data, by group. A kind is also the name of its method, and of its queue.
KINDS = {
    "queue": ("payloads", "payloads", "headers"),
    "cache": ("values", "values", "pages", "lists"),
    "lock": ("holds",),
}
QUOTA = "quota"


class KeepsFailing(WorldFailed):
    """An operation that must succeed has failed for `PATIENCE_S`."""


def text(name: str, size: int) -> str:
    """Returns a value that shows to which name it belongs."""
    return name.ljust(size, name[-1])


class Client:
    def __init__(self, world: World, layout: Layout) -> None:
        self._world, self._layout = world, layout
        self._random = Random(f"client {layout.seed}")
        self._numbers = count()
        #: The names that may exist. `stored` has the size of each cache value that certainly exists.
        self._keys: list[str] = []
        self._tags: list[str] = []
        self._locks: list[str] = []
        self._stored: dict[str, int] = {}
        self._payloads = {text("m", 500)}
        #: The nodes that run, but have a hung or an empty disk.
        self.avoided: set[str] = set()

    # Requests

    def _any_node(self, group: str) -> str:
        running = [name for name in self._layout.members(group) if self._world.nodes[name].is_running]
        return self._random.choice([name for name in running if name not in self.avoided])

    async def _send(self, group: str, path: str, body: dict[str, Any] | None = None, node: str = "") -> Any:
        url, timeout = self._world.url(node or self._any_node(group)) + path, aiohttp.ClientTimeout(total=10)
        method = "GET" if body is None else "POST"
        try:
            async with aiohttp.request(method, url, json=body, timeout=timeout) as response:
                if response.content_type != "application/json":
                    return {"ok": bool(await response.read()) and response.ok}
                return await response.json()
        except (aiohttp.ClientError, TimeoutError) as error:
            return {"ok": False, "reason": type(error).__name__}

    async def insist(
        self, group: str, path: str, body: dict[str, Any] | None = None, *, also: str = "", node: str = ""
    ) -> dict[str, Any]:
        """Retries until the request succeeds, or fails for the reason `also`."""
        until_s = self._world.loop.time() + PATIENCE_S
        while True:
            told = await self._send(group, path, body, node)
            if told.get("ok", True) or told.get("reason") == also:
                return told
            if self._world.loop.time() > until_s:
                raise KeepsFailing(f"{path} keeps failing: {told}")
            await asyncio.sleep(0.5)

    # Each kind of data. A method returns the bytes that it has sent, and the reason of a failure or "".

    async def payloads(self) -> tuple[int, str]:
        size = self._random.choice((8_000, 40_000, 200_000))
        messages = [{"payload": text(f"m{next(self._numbers)}", size)} for _ in range(min(50, 400_000 // size))]
        self._payloads.update(each["payload"] for each in messages)
        queue = self._random.choice(("payloads", "payloads", "mixed"))
        told = await self._send("queue", "/queue/enq_batch", {"queue": queue, "messages": messages})
        return size * len(messages), told.get("reason", "")

    async def headers(self) -> tuple[int, str]:
        """These messages stay in the snapshots."""
        messages = [{"payload": text("m", 500), "headers": {"h": text("h", 6_000)}}] * 50
        told = await self._send("queue", "/queue/enq_batch", {"queue": "headers", "messages": messages})
        return 325_000, told.get("reason", "")

    async def values(self, key: str = "") -> tuple[int, str]:
        size = self._stored.get(key) or self._random.choice((100_000, 400_000, 900_000))
        if not key:
            self._keys.append(key := f"k{next(self._numbers)}")
        told = await self._send("cache", "/cache/put", {"key": key, "val": text(key, size)})
        if told["ok"]:
            self._stored[key] = size
        return size, told.get("reason", "")

    async def pages(self) -> tuple[int, str]:
        self._tags.append(tag := f"t{next(self._numbers)}")
        page = {"val": text(tag, 6_000), "tags": [tag], "evictable": True}
        items = [{"key": f"{tag}:{number}", **page} for number in range(50)]
        return 300_000, (await self._send("cache", "/cache/mput", {"items": items})).get("reason", "")

    async def lists(self) -> tuple[int, str]:
        self._keys.append(key := f"l{next(self._numbers)}")
        try:
            async with asyncio.timeout(10):
                told = await redis(self._world, self._any_node("cache"), "RPUSH", key, *[text(key, 10_000)] * 30)
        except (OSError, EOFError) as error:
            told = error
        return 300_000, "" if isinstance(told, int) else QUOTA if "OOM" in str(told) else repr(told)

    async def holds(self) -> tuple[int, str]:
        self._locks.append(key := f"h{next(self._numbers)}")
        body = {"key": key, "client_id": "me", "ttl": 3_600, "value": text(key, 4_000)}
        # Each request counts as more, or the locks would take most of a run's time.
        return MIB // 2, (await self._send("lock", "/lock/acquire", body)).get("reason", "")

    async def overwrites(self) -> tuple[int, str]:
        """Extends the log, but not the data."""
        return await self.values(self._random.choice([*self._stored] or [""]))

    async def write(self, kind: str, bytes_max: int) -> bool:
        """Sends this much, or stops after several rejections in a row. Returns True if one was for lack of space."""
        send: Callable[[], Awaitable[tuple[int, str]]] = getattr(self, kind)
        failures, was_full = 0, False
        while bytes_max > 0 and failures < 6:
            size, reason = await send()
            failures, bytes_max = (failures + 1, bytes_max) if reason else (0, bytes_max - size)
            if reason == QUOTA:
                was_full = True
                self._world.count(f"space: {kind} rejected")
            await asyncio.sleep(0.5 if reason else size / BYTES_PER_S)
        return was_full

    # Operations that must always succeed

    async def write_all(self, kind: str, size: int, within_s: float) -> None:
        """Stores this much data, and repeats the rejected requests."""
        until_s = self._world.loop.time() + within_s
        while size > 0:
            sent, reason = await getattr(self, kind)()
            if reason and self._world.loop.time() > until_s:
                raise KeepsFailing(f"the emptied group cannot be filled again: {reason}")
            size -= 0 if reason else sent
            await asyncio.sleep(1 if reason else sent / BYTES_PER_S)

    async def probe(self, group: str) -> None:
        """Reads, removes a little data, and takes a backup."""
        if group == "queue":
            for queue in ("payloads", "headers"):
                told = await self.insist(group, "/queue/deq", {"queue": queue}, also="empty")
                if told["ok"]:
                    if told["payload"] not in self._payloads:
                        raise WorldFailed(f"a payload has changed: {told['payload'][:40]!r}")
                    await self.insist(group, "/queue/ack", {"msg_id": told["msg_id"]}, also="not_in_flight")
        elif group == "cache":
            for key in self._random.sample([*self._stored], min(1, len(self._stored))):
                if (await self.insist(group, "/cache/get", {"key": key})).get("val") != text(key, self._stored[key]):
                    raise WorldFailed(f"the value of {key} has changed")
            await self._delete(self._keys[-1] if self._keys else "nothing")
            del self._keys[-1:]
        else:
            await self._release(self._locks[-1] if self._locks else "nothing")
            del self._locks[-1:]
        await self.insist(group, f"/admin/backup?group={group}")

    async def remove(self, group: str, share: float) -> None:
        """Removes about this share of a group's data."""
        for queue in ("payloads", "headers", "mixed") if group == "queue" else ():
            if share == 1 or (queue != "mixed" and self._random.random() < share):
                await self.insist(group, "/queue/purge", {"queue": queue}, also="not_found")
        removals = {
            "cache": ((self._keys, self._delete), (self._tags, self._invalidate)),
            "lock": ((self._locks, self._release),),
        }
        for names, remove in removals.get(group, ()):
            for name in self._random.sample(names, round(share * len(names))):
                await remove(name)
                names.remove(name)

    async def _delete(self, key: str) -> None:
        self._stored.pop(key, None)
        await self.insist("cache", "/cache/delete", {"key": key})

    async def _invalidate(self, tag: str) -> None:
        await self.insist("cache", "/cache/invalidate", {"tag": tag})

    async def _release(self, key: str) -> None:
        await self.insist("lock", "/lock/release", {"key": key, "client_id": "me"}, also="not_held")

    async def write_again(self, group: str, node: str) -> None:
        """Adds data through one node. With that of the other nodes, it exceeds the room of a full group."""
        path, body = {
            "queue": ("/queue/push", {"queue": "payloads", "payload": text("m", 400_000)}),
            "cache": ("/cache/put", {"key": node, "val": text(node, 400_000)}),
            "lock": ("/lock/acquire", {"key": node, "client_id": "me", "ttl": 60}),
        }[group]
        await self.insist(group, path, body, node=node)
