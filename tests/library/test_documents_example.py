"""Tests the service in clients/python/examples/documents, with simulated processes and nodes."""

import asyncio
import runpy
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from aiohttp import ClientSession, web

import mufakat
from tests.helpers import eventually
from tests.library.queue_tools import three_nodes

pytestmark = pytest.mark.long

PROGRAM = Path(__file__).parents[2] / "clients/python/examples/documents/documents.py"
PORT = 8080


class Service:
    """Runs each process of the example on its own simulated host."""

    def __init__(self, nodes) -> None:
        self.nodes = nodes
        self.web = nodes.world.new_client()
        self.web.start(self._serve(), "web")

    async def _serve(self) -> None:
        runner = web.AppRunner(runpy.run_path(str(PROGRAM))["service"]())
        await runner.setup()
        await web.TCPSite(runner, "0.0.0.0", PORT).start()

    def start_worker(self) -> Any:
        process = self.nodes.world.new_client()
        process.start(runpy.run_path(str(PROGRAM))["mk"].run(), "worker")
        return process

    async def ask(self, method: str, name: str, text: str | None = None) -> Any:
        url = f"http://{self.nodes.world.network.host_of(self.web).address}:{PORT}/documents/{name}"
        async with ClientSession() as http, http.request(method, url, data=text) as answer:
            return await answer.json() if answer.ok else answer.status

    async def until(self, name: str, state: str, done: int = 0) -> dict[str, Any]:
        async def find() -> dict[str, Any] | None:
            shown = await self.ask("GET", name)
            return shown if shown["state"] == state and shown.get("done", 0) >= done else None

        return await eventually(find)


@pytest.fixture
def service(monkeypatch: pytest.MonkeyPatch) -> Iterator[Service]:
    with three_nodes("queue") as nodes:
        monkeypatch.setenv("NODES", ",".join(nodes.world.url(node) for node in nodes.nodes))
        service = Service(nodes)
        nodes.run(asyncio.sleep(1))
        yield service


def test_document_is_merged_once_although_a_worker_and_the_leader_die(service):
    pages = [f"page {number % 15}" for number in range(20)]

    async def story():
        for _ in range(2):
            assert {"accepted": "report"} == await service.ask("PUT", "report", "\f".join(pages))
        assert {"state": "splitting"} == await service.ask("GET", "report")
        worker = service.start_worker()
        assert 20 == (await service.until("report", "scanning", done=1))["pages"]
        worker.kill()
        await service.nodes.kill_leader("queue")
        service.start_worker()
        async with mufakat.connect(service.nodes.addresses) as mk:
            upload = await mk.queue("documents.uploads").find_job("report")
            await mk.get_batch(await upload.result()).wait()
            return await service.until("report", "done"), await mk.queue("documents.merges").stats()

    shown, stats = service.nodes.run(story())

    assert ["# report", *map(str.upper, pages)] == shown["text"].split("\n")
    assert 1 == stats["acknowledged_total"]


def test_bad_page_and_unknown_document_are_reported(service):
    async def story():
        service.start_worker()
        await service.ask("PUT", "report", "good\f ")
        return await service.until("report", "failed"), await service.ask("GET", "other")

    assert ({"state": "failed", "errors": ["the page is blank"]}, 404) == service.nodes.run(story())
