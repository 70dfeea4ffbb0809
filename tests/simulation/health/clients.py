"""The clients of a run: probes that stay at one node and time their requests, and the load."""

import asyncio
import json
from itertools import count
from random import Random
from typing import NamedTuple

from mufakat_server.services.simulation.world import CLIENT_PORT, World
from tests.simulation.clients.http_connection import Answer, ConnectionClosed, Wire, message
from tests.simulation.health.plan import Load, Plan

TIMEOUT_S = 5.0
#: The mean pause between two requests of a probe.
PROBE_PAUSE_S = 0.4
#: The entries of the load contain this text.
LOAD_MARK = "load of client"
LOAD_CLIENTS = 6


class Request(NamedTuple):
    node: str
    kind: str
    began_s: float
    ms: float
    #: 0 without a response.
    status: int


class _Caller:
    """Sends one request at a time to one node."""

    def __init__(self, world: World, node: str) -> None:
        self._address = world.nodes[node].host.address
        self._wire: Wire | None = None

    async def post(self, path: str, body: dict) -> Answer:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                if self._wire is None or self._wire.is_over:
                    self._wire = await Wire.connect(self._address, CLIENT_PORT)
                return await self._wire.expect(b"".join(message("POST", path, json.dumps(body).encode())))
        except TimeoutError, OSError, ConnectionClosed:
            if self._wire is not None:
                self._wire.abort()
            return Answer(0, {}, b"")


def _write(group: str, name: str, value: str) -> tuple[str, dict]:
    """Returns a request that needs one log entry."""
    if group == "cache":
        return "/cache/put", {"key": name, "val": value}
    if group == "queue":
        return "/queue/push", {"queue": name, "payload": value}
    return "/lock/acquire", {"key": f"{name} {value}", "client_id": name, "ttl": 3600}


class Clients:
    def __init__(self, world: World, plan: Plan) -> None:
        self._world, self._plan = world, plan
        self._random = Random(f"clients {plan.seed}")
        #: The finished requests of the probes.
        self.requests: list[Request] = []
        #: The number of requests of the load that have succeeded.
        self.load_count = 0
        for node in plan.nodes:
            process = world.new_client()
            for group in plan.leaders:
                process.start(self._probe_writes(node, group), "write")
            if "cache" in plan.leaders:
                process.start(self._probe_reads(node), "read")
        if plan.load is not None:
            process = world.new_client()
            for number in range(LOAD_CLIENTS):
                process.start(self._load(plan.load, number), "load")

    async def _probe_writes(self, node: str, group: str) -> None:
        caller = _Caller(self._world, node)
        for number in count():
            # The last writer holds a copy of the shared key, so a write to the cache waits for another node.
            await self._time(caller, node, f"{group} writes", *_write(group, "shared", f"{node} {number}"))

    async def _probe_reads(self, node: str) -> None:
        caller = _Caller(self._world, node)
        await caller.post(*_write("cache", node, "constant"))
        while True:
            await self._time(caller, node, "cache reads", "/cache/get", {"key": node})

    async def _time(self, caller: _Caller, node: str, kind: str, path: str, body: dict) -> None:
        await asyncio.sleep(self._random.uniform(0, 2 * PROBE_PAUSE_S))
        loop = self._world.loop
        began_us = loop.now_us
        answer = await caller.post(path, body)
        self.requests.append(Request(node, kind, began_us / 1e6, (loop.now_us - began_us) / 1000, answer.status))

    async def _load(self, load: Load, number: int) -> None:
        nodes, node = self._plan.nodes, load.nodes[number % len(load.nodes)]
        callers = {name: _Caller(self._world, name) for name in nodes}
        request = _write(self._plan.loaded_group, f"{LOAD_MARK} {number}", "x" * load.value_bytes)
        while True:
            interval_s = LOAD_CLIENTS / load.per_second * self._random.uniform(0.5, 1.5)
            answer, _ = await asyncio.gather(callers[node].post(*request), asyncio.sleep(interval_s))
            self.load_count += answer.status == 200
            if load.moves and "mufakat-sick" in answer.headers:
                node = self._random.choice([each for each in nodes if each != node])
