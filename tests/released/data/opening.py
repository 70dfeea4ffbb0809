"""Stored data on the disks of whole nodes of today, in a simulated world."""

import json
import tarfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import aiohttp

from mufakat_server.services.simulation.world import World, logs_told_to
from mufakat_server.services.version0.detection import note_beginnings
from tests.released.data.store import STATE

ROOT = Path(__file__).parent


def unpacked(archive: Path, folder: Path) -> dict[str, Any]:
    """Put what `store.py` packed into a folder; returns what the release said of it."""
    with tarfile.open(archive) as packed:
        packed.extractall(folder, filter="data")
    state: dict[str, Any] = json.loads((folder / STATE).read_text(encoding="utf-8"))
    return state


def opened(folder: Path) -> World:
    """Nodes of today, each on the disk of its name, as their processes prepare it."""
    world = World(1)
    for name, node in world.nodes.items():
        files, data_dir = node.disk.files, Path("/data") / name
        files.make_directory(data_dir)
        for path in sorted((folder / name).rglob("*")):
            there = data_dir / path.relative_to(folder / name)
            if path.is_dir():
                files.make_directory(there)
            else:
                file = files.create(there)
                content = path.read_bytes()
                # Behind the log's end all is blank, and there is much of it. The last record may end with zeros, too.
                file.write(0, content[: len(content.rstrip(b"\0")) + 4096])
                file.sync()
                file.close()
        if not (folder / name / "PROCESS").exists():
            note_beginnings(data_dir, files=files)
    return world


def asked(world: World, path: str, body: Any = None, idempotency_key: str = "", **query: Any) -> dict[str, Any]:
    async def ask() -> dict[str, Any]:
        headers = {"Idempotency-Key": idempotency_key} if idempotency_key else {}
        method = "GET" if body is None else "POST"
        async with (
            aiohttp.ClientSession(headers=headers) as session,
            session.request(method, world.url("n2") + path, json=body, params=query) as response,
        ):
            return dict(await response.json())

    return world.run(ask())


def versions(world: World) -> set[int]:
    """In force, of all groups at all nodes that run."""
    running = (node.here for node in world.nodes.values() if node.here is not None)
    return {replica.machine.version for here in running for replica in here.nodes.values()}


@contextmanager
def running(world: World, names: Iterable[str]) -> Iterator[None]:
    """Only these nodes run at first, and lead all groups."""
    try:
        with logs_told_to(world):
            for name in names:
                world.nodes[name].start()
            world.until(lambda: all(world.leader(group) for group in world.groups), 20, "every group has a leader")
            yield
    finally:
        world.close()
