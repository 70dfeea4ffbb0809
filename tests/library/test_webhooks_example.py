"""Tests the service in clients/python/examples/webhooks under uvicorn, with real nodes and mock customers."""

import asyncio
import json
import re
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime, formatdate
from itertools import count
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from aiohttp import ClientConnectionError, ClientSession, web
from aiohttp.test_utils import TestServer

import mufakat
from tests.cluster.tools import Cluster, kill_process_of, running_cluster
from tests.helpers import eventually
from tests.library.adapters import Process

pytestmark = pytest.mark.long

PROGRAM = Path(__file__).parents[2] / "clients/python/examples/webhooks/webhooks.py"
CUSTOMERS = ("acme", "birch", "cedar")
MOVE_SECONDS_MAX = 2.0
#: Limit for waits whose duration is not under test.
WAIT_SECONDS_MAX = 90.0
#: The events that a customer never accepts, and its response.
PERMANENT = {"gone": 410, "moved": 307}
#: The events whose first attempt fails or must wait.
TEMPORARY = ("error", "wait seconds", "wait until")


class Receiver:
    """The servers of the customers. The `event` of a webhook selects the response."""

    def __init__(self) -> None:
        self.attempts: Counter[str] = Counter()
        self.arrived: dict[str, Any] = {}
        self.running: Counter[str] = Counter()
        self.most_running: Counter[str] = Counter()
        #: The time that `Retry-After` has named for each webhook.
        self.not_before: dict[str, float] = {}
        self.too_early: list[str] = []
        #: The number of the process whose next request gets no response.
        self.ignored: str | None = None

    async def receive(self, request: web.Request) -> web.Response:
        customer, webhook = request.match_info["customer"], await request.json()
        self.running[customer] += 1
        self.most_running[customer] = max(self.most_running[customer], self.running[customer])
        try:
            if request.query["process"] == self.ignored and webhook["event"] == "paid":
                self.ignored = None
                await asyncio.Event().wait()
            response = await self.respond(webhook["id"], webhook["event"])
        finally:
            self.running[customer] -= 1
        if response.status == 200:
            self.arrived[webhook["id"]] = webhook | {"customer": customer}
        return response

    async def respond(self, name: str, event: str) -> web.Response:
        self.attempts[name] += 1
        if time.time() < self.not_before.get(name, 0):
            self.too_early.append(name)
        if event in PERMANENT:
            return web.Response(status=PERMANENT[event], headers={"Location": "/elsewhere"})
        match event if self.attempts[name] == 1 else "paid":
            case "error":
                return web.Response(status=500)
            case "wait seconds":
                self.not_before[name] = time.time() + 2
                return web.Response(status=429, headers={"Retry-After": "2"})
            case "wait until":
                self.not_before[name] = int(time.time()) + 3
                return web.Response(
                    status=503, headers={"Retry-After": formatdate(self.not_before[name], usegmt=True)}
                )
        # Slow enough for a backlog, so that the limit applies.
        await asyncio.sleep(0.25)
        return web.Response()


class Service:
    """The processes of the example. Requests go to the newest one that has started."""

    def __init__(self, folder: Path, nodes: str, receiver: TestServer, stack: ExitStack, http: ClientSession) -> None:
        self.folder, self.nodes, self.receiver, self.stack, self.http = folder, nodes, receiver, stack, http
        self.processes: list[Process] = []
        self.url = ""
        self.accepted: dict[str, Any] = {}
        self.numbers = count(1)

    async def start(self) -> Process:
        command = ("uvicorn", "webhooks:app", f"--app-dir={PROGRAM.parent}", "--port=0", "--no-access-log")
        urls = {each: str(self.receiver.make_url(f"/{each}?process={len(self.processes)}")) for each in CUSTOMERS}
        environ = {"NODES": self.nodes, "CUSTOMERS": json.dumps(urls)}
        process = self.stack.enter_context(Process(self.folder, *command, environ=environ))
        self.processes.append(process)
        await until(lambda: "Uvicorn running" in process.output())
        (self.url,) = re.findall(r"Uvicorn running on (\S+)", process.output())
        return process

    async def post(self, webhook: dict[str, Any]) -> int:
        """Repeats the request as the example says. The id of the webhook is also that of its trace."""
        headers = {"traceparent": f"00-{UUID(webhook['id']).hex}-{1:016x}-01"}
        async with asyncio.timeout(WAIT_SECONDS_MAX):
            while True:
                with suppress(ClientConnectionError):
                    async with self.http.post(f"{self.url}/webhooks", json=webhook, headers=headers) as response:
                        if response.status != 503:
                            return response.status
                await asyncio.sleep(0.05)

    def new(self, customer: str, event: str) -> dict[str, Any]:
        number = next(self.numbers)
        return {"id": str(UUID(int=number)), "customer": customer, "event": event, "data": {"invoice": number}}

    async def send(self, customer: str, event: str) -> None:
        webhook = self.new(customer, event)
        assert await self.post(webhook) == 202
        self.accepted[webhook["id"]] = webhook


async def until(condition: Any) -> None:
    await eventually(condition, WAIT_SECONDS_MAX)


@asynccontextmanager
async def load(service: Service, receiver: Receiver) -> AsyncIterator[None]:
    """Keeps each customer's backlog at twice its limit."""
    is_running = True

    async def keep_busy(customer: str) -> None:
        while is_running:
            paid = (
                each for each in service.accepted.values() if (each["customer"], each["event"]) == (customer, "paid")
            )
            if sum(each["id"] not in receiver.arrived for each in paid) < 6:
                await service.send(customer, "paid")
            else:
                await asyncio.sleep(0.05)

    async with asyncio.TaskGroup() as tasks:
        for customer in CUSTOMERS:
            tasks.create_task(keep_busy(customer))
        yield
        is_running = False


async def replace(old: Process, new: Process) -> float:
    """Stops the old process, and returns the seconds from its SIGTERM until the new one leads."""
    assert "This process leads." in old.output() and "This process leads." not in new.output()
    began = time.monotonic()
    old.stop()
    await until(lambda: "This process leads." in new.output())
    return time.monotonic() - began


def traced_webhooks(output: str) -> set[str]:
    """Returns the webhooks whose trace leads from the request over the send to a job that has ended the message."""
    traces = defaultdict(dict)
    for span in map(json.loads, re.findall(r"^\{$.*?^\}$", output, re.MULTILINE | re.DOTALL)):
        traces[span["context"]["trace_id"]][span["context"]["span_id"]] = span
    found = set()
    for trace_id, spans in traces.items():
        for span in spans.values():
            if span["attributes"].get("mufakat.outcome") in ("succeeded", "rejected"):
                path = [span]
                while path[-1]["parent_id"] in spans:
                    path.append(spans[path[-1]["parent_id"]])
                names = [each["name"] for each in path]
                if names[:2] == ["process webhooks", "send webhooks"] and names[-1] == "POST /webhooks":
                    found.add(str(UUID(int=int(trace_id, 16))))
    return found


@pytest.fixture
def cluster(tmp_path):
    with running_cluster(tmp_path / "home") as running:
        yield running


@pytest.mark.cluster
async def test_every_webhook_arrives_despite_two_deploys_and_a_killed_leader(cluster: Cluster, tmp_path):
    receiver = Receiver()
    app = web.Application()
    app.router.add_post("/{customer}", receiver.receive)
    nodes = ",".join(f"http://127.0.0.1:{port}" for port in cluster.ports())

    async def make_progress() -> None:
        wanted = len(receiver.arrived) + 20
        await until(lambda: len(receiver.arrived) >= wanted)

    # A TestServer cancels the handler of a closed connection, so a request that timed out stops counting.
    async with TestServer(app) as server, ClientSession() as http, mufakat.connect(nodes) as mk:
        queue = mk.queue("webhooks")

        async def is_done() -> bool:
            stats = await queue.stats()
            return stats["ready"] + stats["delayed"] + stats["in_flight"] == 0

        with ExitStack() as stack:
            service = Service(tmp_path, nodes, server, stack, http)
            first = await service.start()
            await until(lambda: "This process leads." in first.output())
            own_url = str(server.make_url("/acme"))
            for wrong in ({"customer": "nobody"}, {"url": own_url}, {"data": {"total": float("nan")}}):
                assert await service.post(service.new("acme", "paid") | wrong) == 422, wrong

            async with load(service, receiver):
                await make_progress()
                for event in (*PERMANENT, *TEMPORARY):
                    await service.send("birch", event)
                second = await service.start()
                # One job then delays the drain until its time limit. That must not delay the next leader.
                receiver.ignored = "0"
                await until(lambda: receiver.ignored is None)
                moves = [await replace(first, second)]
                await make_progress()
                await asyncio.to_thread(lambda: kill_process_of(cluster, cluster.leader("queue")))
                await make_progress()
                moves.append(await replace(second, await service.start()))
                await make_progress()
            await until(is_done)
            service.processes[-1].stop()
            for process in service.processes:
                await asyncio.to_thread(process.wait, WAIT_SECONDS_MAX)
        dead = await queue.dead.list()

    print(f"The leader task has moved after {moves} s.")
    outputs = [process.output() for process in service.processes]
    refused = {
        name: PERMANENT[each["event"]] for name, each in service.accepted.items() if each["event"] in PERMANENT
    }
    assert {name: each for name, each in service.accepted.items() if name not in refused} == receiver.arrived
    assert {name: f"HTTP {status}" for name, status in refused.items()} == {x.payload["id"]: x.reason for x in dead}
    assert dict.fromkeys(CUSTOMERS, 3) == receiver.most_running
    assert (len(receiver.not_before), receiver.too_early) == (2, [])
    assert '"error.type": "TimeoutError"' in outputs[0]
    assert service.accepted.keys() == traced_webhooks("".join(outputs))
    assert all("Application shutdown complete" in output for output in outputs)
    assert max(moves) <= MOVE_SECONDS_MAX


def test_server_ends_if_one_of_its_tasks_fails(node, key, tmp_path):
    (tmp_path / "broken.py").write_text(f"""
import webhooks

async def fail():
    raise RuntimeError("a bug in the report")

webhooks.webhooks, webhooks.report_backlog, app = webhooks.mk.queue({key!r}), fail, webhooks.app
""")
    environ = {"NODES": node, "CUSTOMERS": "{}", "PYTHONPATH": str(PROGRAM.parent)}

    with Process(tmp_path, "uvicorn", "broken:app", "--port=0", environ=environ) as server:
        assert server.wait(WAIT_SECONDS_MAX) != 0

    assert "a bug in the report" in server.output()


async def test_webhook_that_is_too_old_to_wait_is_dead(node, tmp_path):
    (tmp_path / "impatient.py").write_text("""
import datetime
import webhooks

webhooks.HELD_AGE_MAX, app = datetime.timedelta(0), webhooks.app
""")
    app = web.Application()
    app.router.add_post("/{customer}", Receiver().receive)

    async with TestServer(app) as server, mufakat.connect(node) as mk:
        urls = {"acme": str(server.make_url("/acme?process=0"))}
        environ = {"NODES": node, "CUSTOMERS": json.dumps(urls), "PYTHONPATH": str(PROGRAM.parent)}
        queue = mk.queue("webhooks")
        with Process(tmp_path, "uvicorn", "impatient:app", "--port=0", environ=environ):
            await queue.send(
                {"id": UUID(int=1), "customer": "acme", "event": "wait seconds", "data": {}}, group="acme"
            )
            await until(queue.dead.list)

        assert ["HTTP 429, and too old to wait"] == [letter.reason for letter in await queue.dead.list()]


def test_retry_after_has_seconds_or_a_date(tmp_path):
    later = datetime.now(UTC) + timedelta(minutes=30)
    dates = [format_datetime(later, usegmt=True), later.ctime()]
    others = {"120": 120, "0": 1, "9" * 400: 3600, "Sun, 06 Nov 1994 08:49:37 GMT": 1, "": 30, "-5": 30, "nan": 30}
    # The example sets up logging and tracing for its process. A date without a zone must not be read as local time.
    code = f"import webhooks; print([webhooks.seconds_to_wait(each) for each in {[*dates, *others]!r}])"
    environ = {"CUSTOMERS": "{}", "PYTHONPATH": str(PROGRAM.parent), "TZ": "WIB-7"}

    with Process(tmp_path, "python", "-c", code, environ=environ) as process:
        assert process.wait(WAIT_SECONDS_MAX) == 0

    assert [pytest.approx(1800, abs=WAIT_SECONDS_MAX)] * 2 + [*others.values()] == json.loads(process.output())


def test_example_uses_no_private_name():
    source = PROGRAM.read_text()

    assert [] == re.findall(r"\b_\w+|type: ignore", source)
