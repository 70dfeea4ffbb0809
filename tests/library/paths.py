"""Runs a test on each path that a call can take. Use it through the fixture `path`.

async      the asyncio client
sync       a sync client that has made few calls, and so passes them to its event loop
blocking   a busy sync client, which makes the first attempt on a blocking socket
"""

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import mufakat.sync
from tests.helpers import eventually
from tests.library.blocking import warm_up
from tests.library.scripted import ScriptedNode

HIT = {"hit": True, "val": 1, "version": 1}


class InThreads:
    """Gives a sync client the interface of the asyncio client. Each call runs in another thread."""

    def __init__(self, wrapped: Any) -> None:
        self.wrapped = wrapped

    def cache(self) -> InThreads:
        return InThreads(self.wrapped.cache())

    def queue(self, name: str) -> InThreads:
        return InThreads(self.wrapped.queue(name))

    def cached(self, **options: Any) -> Callable[..., Any]:
        decorate = self.wrapped.cached(ignore=["function", "loop"], **options)
        return lambda function: _in_thread(decorate(_blocking(function)))

    async def get_or_set(self, key: str, load: Callable[[str], Any], **options: Any) -> Any:
        return await asyncio.to_thread(self.wrapped.get_or_set, key, _blocking(load), **options)

    def __getattr__(self, name: str) -> Callable[..., Any]:
        return _in_thread(getattr(self.wrapped, name))


def _in_thread(function: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *arguments, **options: asyncio.to_thread(function, *arguments, **options)


def _blocking(function: Callable[..., Any]) -> Callable[..., Any]:
    """Returns a plain function that runs the async `function` in this event loop."""
    loop = asyncio.get_running_loop()

    def run(*arguments: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(function(*arguments), loop).result()

    run.__signature__ = inspect.signature(function)
    return run


class CallPath:
    def __init__(self, name: str) -> None:
        self.name = name

    @asynccontextmanager
    async def scripted(self, *, count: int = 1, timeout: float = 3, **script: Any) -> AsyncIterator[tuple[Any, ...]]:
        """Yields a connected client and `count` scripted nodes. The client uses the first of these nodes.

        Fails unless the first request of the block has taken this path.
        """
        nodes = [ScriptedNode(cache_get=HIT) for _ in range(count)]
        async with AsyncExitStack() as stack:
            for node in nodes:
                node.greeting = {"crowded": False}
                await node.start()
                stack.push_async_callback(node.close)
            addresses = [node.address for node in nodes]
            if self.name == "async":
                client = inner = mufakat.connect(addresses)
            else:
                client = InThreads(mufakat.sync.connect(addresses))
                inner = client.wrapped._client
            stack.push_async_callback(client.close)
            await client.cache().get("connect")
            await client.queue("connect").send(0)
            nodes.sort(key=lambda node: not node.asked)
            link = nodes[0].asked[0].socket
            if self.name == "blocking":
                await asyncio.to_thread(warm_up, client.wrapped)
            # A short timeout applies only now, because connecting may take longer on a busy host.
            inner.unbound_calls.seconds = timeout
            for node in nodes:
                node.script, node.asked = node.script | {"cache_get": None} | script, []

            yield client, *nodes

            first = await eventually(lambda: next(iter(nodes[0].asked), None))
            assert (first.socket is not link) == (self.name == "blocking")
