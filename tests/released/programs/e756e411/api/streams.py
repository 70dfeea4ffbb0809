"""Uses server-sent events and the WebSocket `/stream`."""

from operator import itemgetter
from typing import Any

import aiohttp

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told
from tests.released.programs.watching import Watching


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await watches_a_key(ask)
        await sees_why_a_key_changes(ask)
        await asks_over_the_stream(ask)
        await watches_over_the_stream(ask)
        await subscribes_to_a_queue(ask)


async def watches_a_key(ask: Asking) -> None:
    async with Watching(ask, key="seen") as watching:
        first = await watching.next()
        await change(ask)
        await watching.next()
        await watching.next()
    async with Watching(ask, key="seen", since=first) as watching:
        for _ in range(3):
            await watching.next()
    async with Watching(ask, headers={"Last-Event-ID": first}, prefix="se") as watching:
        for _ in range(3):
            await watching.next()
    async with Watching(ask, key="seen", since="999999999") as watching:
        await watching.next()
        await watching.next()
    await ask("GET /cache/watch")


async def sees_why_a_key_changes(ask: Asking) -> None:
    async with Watching(ask, prefix="why") as watching, ask.at(1) as other:
        await watching.next()
        await ask("POST /cache/put", key="why 1", val=1, tags=["why"])
        await other("POST /cache/get", key="why 1")
        await ask("POST /cache/invalidate", tag="why")
        await ask("POST /cache/put", key="why 2", val=1, ttl=0.1)
        for _ in range(5):
            await watching.next()
        await ask("POST /cache/put", key="why 3", val=1, evictable=True)
        await ask("POST /admin/limits", limits={"lines_max": 1}, group="cache")
        await ask("POST /cache/put", key="why 4", val=1, evictable=True)
        for _ in range(3):
            await watching.next()
        await ask("POST /admin/limits", limits={"lines_max": None}, group="cache")


async def change(ask: Asking) -> None:
    await ask("POST /cache/put", key="seen", val=1)
    await ask("POST /cache/delete", key="seen")


class Stream:
    """A client of `/stream` that records the responses."""

    def __init__(self, ask: Asking, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._told = ask.told
        self._socket = socket
        self._came: list[list[Any]] = []

    async def next(self, what: str, *, is_told: bool = True) -> Any:
        """Returns the body of the next response to any request, and records it unless `is_told` is False."""
        while not self._came:
            self._came = await self._socket.receive_json()
        id, status, body = self._came.pop(0)
        if is_told:
            answer = {body["event"]: body["data"]} if status == 100 and id else body
            self._told(what, {"of": id, "status": status, "answer": answer})
        return body

    async def ask(self, *requests: list[Any]) -> None:
        await self._socket.send_json(requests)


async def asks_over_the_stream(ask: Asking) -> None:
    async with ask.session.ws_connect("/stream") as socket:
        stream = Stream(ask, socket)
        await stream.next("the greeting of /stream")
        await stream.ask([1, "lock.acquire", {"key": "st", "client_id": "me"}])
        await stream.next("lock.acquire over /stream")
        await stream.ask([2, "lock.acquire", {"name": "st", "owner": "you", "wait": 30}])
        await stream.ask([3, "queue.push", {"queue": "st", "payload": 1}, {"idempotency_key": "st"}])
        await stream.next("queue.push over /stream")
        await stream.ask([4, "queue.push", {"queue": "st", "payload": 1}, {"idempotency_key": "st"}])
        await stream.next("queue.push again over /stream")
        await stream.ask([5, "lock.status", {"key": "st"}])
        await stream.next("lock.status over /stream")
        await stream.ask([6, "$cancel", {"of": 2}])
        for _ in range(2):
            await stream.next("$cancel over /stream")
        await stream.ask([7, "lock.none", {}])
        await stream.next("an unknown operation over /stream")
        await socket.send_str("{}")
        await stream.next("no list of requests over /stream")
        ask.told("how /stream closes", (await socket.receive()).data)


async def watches_over_the_stream(ask: Asking) -> None:
    async with ask.session.ws_connect("/stream?node=node2") as socket:
        stream = Stream(ask, socket)
        await stream.next("the greeting of /stream?node=")
        await stream.ask([1, "cache.watch", {"key": "seen"}, {"credit": 2}])
        await stream.next("cache.watch begins over /stream")
        await change(ask)
        await stream.next("cache.watch over /stream")
        await stream.ask([2, "$credit", {"of": 1, "count": 10}])
        for _ in range(2):
            await stream.next("cache.watch after $credit over /stream")


async def subscribes_to_a_queue(ask: Asking) -> None:
    await ask("POST /queue/push", queue="jobs", payload={"job": 1})
    await ask("POST /queue/push", queue="jobs", payload={"job": 2})
    async with ask.session.ws_connect("/stream") as socket:
        stream = Stream(ask, socket)
        await stream.next("the greeting", is_told=False)
        await stream.ask([1, "queue.consume", {"queue": "jobs", "visibility": 60, "consumer": "me"}, {"credit": 1}])
        one = (await stream.next("queue.consume queue visibility consumer"))["data"]
        await ask("GET /queue/peek", queue="jobs", state="in_flight")
        await stream.ask([2, "queue.ack", {"msg_id": one["msg_id"], "receipt": one["receipt"]}])
        await stream.next("queue.ack over /stream")
        await stream.ask([3, "$credit", {"of": 1, "count": 1}])
        answers = [await stream.next("", is_told=False) for _ in range(2)]
        ask.told("queue.consume after $credit over /stream", sorted(answers, key=lambda each: "data" not in each))
    # The unacknowledged message is requeued when the consumer disconnects.
    await ask.wait("/queue/stats?queue=jobs", itemgetter("ready"))
    await ask("POST /queue/deq", queue="jobs")
