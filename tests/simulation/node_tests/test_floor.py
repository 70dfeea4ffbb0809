"""Tests that whole nodes serve nothing below the floor, and refuse a peer that does not support it."""

import asyncio
from dataclasses import replace
from unittest.mock import patch

import aiohttp
import pytest

from mufakat_server.raft.group.versions import Versions
from mufakat_server.raft.host import Host
from mufakat_server.raft.state_machine import FIRST_VERSION
from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.simulation.world import World
from tests.released.data.opening import REDIS_PORT, asked, running, versions
from tests.services.protocols.redis.tools import RedisClient

pytestmark = pytest.mark.long

REASON = f"the group has log version {FIRST_VERSION}, and this node serves only from log version {FLOOR}"


def new_world() -> World:
    return World(1, settings={"MUFAKAT_REDIS_PORT": str(REDIS_PORT)})


def metrics(world: World, name: str) -> str:
    async def scrape() -> str:
        async with aiohttp.ClientSession() as session, session.get(f"{world.url(name)}/metrics") as response:
            return await response.text()

    return world.run(scrape())


def last_indexes(world: World) -> list[int]:
    return [replica.core.log.last_index for replica in world.nodes["n1"].context.nodes.values()]


async def statuses_of_all_operations(world: World) -> dict[str, tuple[int, str]]:
    """Sends the example of each data operation over HTTP."""

    async def send(session: aiohttp.ClientSession, operation) -> tuple[str, tuple[int, str]]:
        is_get = operation.at.method == "GET"
        fields = {"params": {name: str(value) for name, value in operation.example.items()}} if is_get else {}
        url, body = world.url("n2") + operation.at.path, None if is_get else operation.example
        async with session.request(operation.at.method, url, json=body, **fields) as response:
            return operation.name, (response.status, (await response.json())["reason"])

    chosen = [each for each in OPERATIONS if each.group and each.at.path and "no_leader" in each.refuses]
    async with aiohttp.ClientSession() as session:
        return dict(await asyncio.gather(*(send(session, each) for each in chosen)))


def test_a_node_below_the_floor_serves_nothing_and_holds_requests_until_the_raise(monkeypatch):
    async def redis(*words: str):
        return await RedisClient(*await asyncio.open_connection(world.nodes["n2"].host.address, REDIS_PORT))(*words)

    world = new_world()
    monkeypatch.setattr(Versions, "to_raise", lambda _: None)
    with running(world, world.nodes):
        world.until(lambda: REASON in asked(world, "/status")["not_ready"].get("cache", ""), 10, "it says why")
        world.sleep(3)
        before, client = last_indexes(world), world.new_client()
        commands = [client.start(redis(*words), words[0]) for words in (("SET", "k", "v"), ("GET", "other"))]

        found = world.run(statuses_of_all_operations(world))

        assert {name: each for name, each in found.items() if each != (503, "no_leader")} == {} and len(found) > 30
        assert REASON in asked(world, "/lock/acquire", {"key": "k", "client_id": "me"})["detail"]
        assert set(asked(world, "/readyz")["reasons"]) == set(world.groups)
        assert f'mufakat_log_version_needed{{group="lock"}} {FLOOR}.0' in metrics(world, "n2")
        assert [each.result().split()[0] for each in commands] == ["LOADING"] * 2
        assert last_indexes(world) == before
        waiting = client.start(redis("SET", "k", "v"), "SET")
        world.sleep(0.5)

        monkeypatch.undo()

        assert asked(world, "/lock/acquire", {"key": "k", "client_id": "me"})["ok"]
        world.until(waiting.done, 1, "the Redis command has run")
        assert waiting.result() == "OK"
        assert world.failures == []


def test_a_majority_reaches_the_floor_without_a_peer_that_reports_an_older_version():
    create_peers = Host._create_peers

    def with_old_n3(host: Host):
        peers = create_peers(host)
        if peers.identity.node == "n3":
            peers.identity = replace(peers.identity, known=FLOOR - 1, floor=FIRST_VERSION)
        return peers

    world = new_world()
    with patch.object(Host, "_create_peers", with_old_n3), running(world, world.nodes):
        world.until(lambda: versions(world) == {FIRST_VERSION, FLOOR}, 10, "two nodes reach the floor")
        world.sleep(10)

        assert asked(world, "/queue/push", {"queue": "q", "payload": 1})["ok"]
        assert [each.core.log.last_index for each in world.nodes["n3"].context.nodes.values()] == [0, 0, 0]
        assert [*asked(world, "/status")["peer_refusals"]] == ["n3"]
        page = metrics(world, "n2")
        assert 'mufakat_peer_too_old{peer="n3"} 1.0' in page and 'mufakat_peer_too_old{peer="n1"} 0.0' in page
        assert 'mufakat_peer_connected{peer="n3"} 0.0' in page
        assert world.failures == []
