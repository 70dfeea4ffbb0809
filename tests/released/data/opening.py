"""Loads data directories of earlier releases into simulated nodes that run the current code."""

import asyncio
import json
import tarfile
from collections.abc import Coroutine, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import aiohttp

from mufakat_server.services.compat.detection import mark_version0_logs
from mufakat_server.services.simulation.world import World, captured_logs
from tests.released.data.redis_data import replies
from tests.released.data.store import STATE, picture
from tests.services.protocols.redis.tools import RedisClient

ROOT = Path(__file__).parent
REDIS_PORT = 6379
PAGE_BYTES = 4096


def unpacked(archive: Path, folder: Path) -> dict[str, Any]:
    """Extracts an archive from `store.py`, and returns the API responses that the release recorded in it."""
    with tarfile.open(archive) as packed:
        packed.extractall(folder)
    state: dict[str, Any] = json.loads((folder / STATE).read_text(encoding="utf-8"))
    return state


def opened(folder: Path, wall_us: int | None = None) -> World:
    """Returns a simulated world in which each node's disk has a copy of `folder / <node name>`.

    The wall clocks start at `wall_us`. With the time of the recording, the nodes see only a short outage.
    """
    world = World(1, settings={"MUFAKAT_REDIS_PORT": str(REDIS_PORT)})
    for name, node in world.nodes.items():
        if wall_us is not None:
            node.wall_beginning_us = wall_us - node.clock.boottime_us(world.loop.now_us)
        files, data_dir = node.disk.files, Path("/data") / name
        files.make_directory(data_dir)
        for path in sorted((folder / name).rglob("*")):
            there = data_dir / path.relative_to(folder / name)
            if path.is_dir():
                files.make_directory(there)
            else:
                file = files.create(there)
                file.write(0, _without_padding(path.read_bytes()))
                file.sync()
                file.close()
        if not (folder / name / "PROCESS").exists():
            mark_version0_logs(data_dir, files=files)
    return world


def _without_padding(content: bytes) -> bytes:
    """Drops most of the zeros after the end of a log. Keeps a page, because the last record may end with zeros."""
    end, zeros = len(content), bytes(2 * PAGE_BYTES)
    while content.endswith(zeros, 0, end):
        end -= PAGE_BYTES
    return content[:end]


def picture_of(world: World) -> dict[str, Any]:
    """Returns all state that the API exposes. Its hundreds of requests share one connection."""
    client = world.new_client()

    def run(work: Coroutine[Any, Any, Any]) -> Any:
        task = client.start(work, "picture")
        assert world.loop.run_while(lambda: not task.done(), 60_000_000), "the node does not respond"
        return task.result()

    async def connect() -> aiohttp.ClientSession:
        return aiohttp.ClientSession(world.url("n2"))

    async def get(path: str, query: dict[str, Any]) -> Any:
        async with session.get(path, params=query) as response:
            return await response.json()

    session = run(connect())
    try:
        return picture(lambda path, **query: run(get(path, query)))
    finally:
        run(session.close())


def asked(
    world: World, path: str, body: Any = None, idempotency_key: str = "", *, node: str = "n2", **query: Any
) -> dict[str, Any]:
    async def ask() -> dict[str, Any]:
        headers = {"Idempotency-Key": idempotency_key} if idempotency_key else {}
        method = "GET" if body is None else "POST"
        async with (
            aiohttp.ClientSession(headers=headers) as session,
            session.request(method, world.url(node) + path, json=body, params=query) as response,
        ):
            return dict(await response.json())

    return world.run(ask())


def redis_replies(world: World, commands: Iterable[str]) -> list[Any]:
    async def ask() -> list[Any]:
        streams = await asyncio.open_connection(world.nodes["n2"].host.address, REDIS_PORT)
        return await replies(RedisClient(*streams), commands)

    return world.run(ask())


def versions(world: World) -> set[int]:
    """Returns the active log versions of all groups on all running nodes."""
    running = (node.context for node in world.nodes.values() if node.context is not None)
    return {replica.machine.version for here in running for replica in here.nodes.values()}


@contextmanager
def running(world: World, names: Iterable[str]) -> Iterator[None]:
    """Starts only the named nodes and waits until every group has a leader. Closes the world on exit."""
    try:
        with captured_logs(world):
            for name in names:
                world.nodes[name].start()
            world.until(lambda: all(world.leader(group) for group in world.groups), 20, "every group has a leader")
            yield
    finally:
        world.close()
