"""Runs the application of a whole node in the test's event loop."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from aiohttp import web
from aiohttp.test_utils import TestClient

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.services.app import create_app
from tests.helpers import eventually, serving


def node_app(folder: Path, **overrides: str) -> web.Application:
    values = {
        "data_dir": str(folder / "data"),
        "cluster": "node1=127.0.0.1:8001",
        # If the test host stalls, the single node steps down and is re-elected. Requests must wait long enough.
        "leader_wait_ms": "20000",
        "request_timeout_ms": "20000",
        **overrides,
    }
    return create_app(load_settings({}, values))


async def ready(client: TestClient, **headers: str) -> None:
    async def is_ready() -> bool:
        return (await client.get("/readyz", headers=headers)).status == 200

    await eventually(is_ready)


@asynccontextmanager
async def ready_node(folder: Path, **overrides: str) -> AsyncIterator[TestClient]:
    async with serving(node_app(folder, **overrides)) as client:
        await ready(client)
        yield client


async def get(client: TestClient, path: str) -> Any:
    return await (await client.get(path)).json()


async def why_lock_is_not_ready(client: TestClient) -> str:
    """Waits until all other groups are ready, and returns the reason that `/readyz` gives for `lock`."""

    async def reason() -> str:
        reasons = (await get(client, "/readyz"))["reasons"]
        return reasons["lock"] if set(reasons) == {"lock"} else ""

    return await eventually(reason)
