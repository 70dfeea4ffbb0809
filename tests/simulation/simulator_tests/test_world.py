"""Tests of the simulated world (services/simulation/world.py) as the tests of an application would use it."""

import asyncio

import aiohttp
import pytest
import structlog
from structlog.testing import capture_logs

from mufakat_server.common.settings.config import SettingsError
from mufakat_server.services.simulation.world import World, WorldFailed, mufakat_world
from tests.simulation.fixtures.http_requests import acquire, ask


def status(world: World, path: str) -> int:
    """Returns the status of one GET at n1."""

    async def get() -> int:
        async with aiohttp.request("GET", world.url("n1") + path, timeout=aiohttp.ClientTimeout(total=2)) as response:
            return response.status

    return world.run(get())


@pytest.mark.long
def test_acknowledged_write_survives_a_power_loss_of_all_nodes() -> None:
    with mufakat_world(seed=4, groups=("queue",)) as world:
        assert world.run(ask(f"{world.url('n1')}/queue/enq", {"key": "k", "value": "kept"}))["ok"]
        for node in world.nodes.values():
            node.power_off()
        world.sleep(1)
        world.heal()
        told = world.run(ask(f"{world.url('n2')}/queue/deq", {"wait": 5}), within_s=60)
        assert told["payload"]["value"] == "kept"


@pytest.mark.long
def test_partitioned_node_is_not_ready_until_it_reconnects() -> None:
    with mufakat_world(seed=5, groups=("lock",)) as world:
        world.isolate("n1")
        world.sleep(3)
        assert status(world, "/readyz") == 503
        world.mend()
        world.sleep(3)
        assert status(world, "/readyz") == 200


@pytest.mark.long
def test_new_node_joins_and_node_with_a_lost_disk_rejoins() -> None:
    with mufakat_world(seed=9, groups=("lock",)) as world:
        node = world.add_node()
        node.start()
        asked = f"{world.url('n1')}/admin/members"
        joined = world.run(ask(asked, {"add": {"id": "n4", "address": world.address("n4")}}), within_s=60)
        assert "n4" in [member["id"] for member in joined["groups"]["lock"]["members"]]
        world.until(lambda: node.context is not None and node.context.nodes["lock"].core.is_voter, 20, "n4 votes")

        world.nodes["n2"].lose_disk()
        world.nodes["n2"].start()
        world.run(ask(asked, {"remove": {"id": "n2"}}), within_s=60)
        world.run(ask(asked, {"add": {"id": "n2", "address": world.address("n2")}}), within_s=60)
        assert acquire(world, "n2")["ok"]


@pytest.mark.long
def test_node_started_on_a_hung_disk_serves_once_the_disk_resumes() -> None:
    """During startup, the node reads the disk directly on its event loop."""
    with mufakat_world(seed=10, groups=("lock",)) as world:
        node = world.nodes["n1"]
        node.kill()
        node.disk.hang()
        node.start()
        world.sleep(5)
        assert not node.is_serving
        node.disk.resume()
        world.until(lambda: node.is_serving, 10, "it serves")


def test_partition_also_applies_to_clients_and_nodes_created_later() -> None:
    with mufakat_world(seed=10, groups=("lock",)) as world:
        world.cut("n1", "clients")
        with pytest.raises(TimeoutError):
            status(world, "/livez")
        world.mend()
        assert status(world, "/livez") == 200
        world.isolate("n1")
        late = world.add_node()
        assert not world.network.carries(late.host, world.nodes["n1"].host)
        assert world.network.carries(late.host, world.nodes["n2"].host)


def test_node_with_invalid_settings_does_not_start() -> None:
    with mufakat_world(seed=11, groups=("lock",)) as world:
        node = world.nodes["n1"]
        node.kill()
        node.variables["MUFAKAT_HEARTBEAT_MS"] = "often"
        with pytest.raises(SettingsError):
            node.start()
        assert not node.is_running
        del node.variables["MUFAKAT_HEARTBEAT_MS"]
        node.start()
        world.until_all_serve()


def test_advancing_time_from_inside_the_world_is_an_error() -> None:
    with mufakat_world(seed=12, groups=("lock",)) as world:

        async def sleeps() -> None:
            world.sleep(1)

        with pytest.raises(RuntimeError, match="only the test itself"):
            world.run(sleeps())
        assert acquire(world, "n1")["ok"]


def test_world_records_unhandled_exceptions_and_node_crashes() -> None:
    async def forgets() -> None:
        asyncio.get_running_loop().call_soon(lambda: 1 / 0)

    with mufakat_world(seed=13, groups=("lock",)) as world:
        assert world.failures == []
        world.run(forgets())
        world.sleep(0.1)
        assert "ZeroDivisionError" in world.failures[0]
        world.nodes["n1"].disk.fail_next_sync()
        acquire(world, "n2")
        world.until(lambda: not world.nodes["n1"].is_running, 10, "n1 ends")
        assert any(failure.startswith("n1 ended: ") for failure in world.failures)


def test_application_logs_keep_their_destination() -> None:
    async def logs() -> None:
        structlog.get_logger().info("the job runs")

    with capture_logs() as lines, mufakat_world(seed=14, groups=("lock",)) as world:
        world.run(logs())
    assert [line["event"] for line in lines] == ["the job runs"]


def test_run_and_until_fail_at_their_deadline() -> None:
    with mufakat_world(seed=6, groups=("lock",), nodes=1) as world:
        with pytest.raises(WorldFailed):
            world.run(asyncio.sleep(10), within_s=5)
        with pytest.raises(WorldFailed):
            world.until(lambda: False, 1, "never")


@pytest.mark.long
def test_the_same_seed_gives_the_same_run() -> None:
    digests = set()
    for _ in range(2):
        with mufakat_world(seed=7) as world:
            acquire(world, "n2")
            world.nodes["n1"].kill()
            acquire(world, "n2", key="B")
            digests.add((world.loop.digest, world.loop.events))
    assert len(digests) == 1
    with mufakat_world(seed=8) as world:
        assert (world.loop.digest, world.loop.events) not in digests


def test_nodes_that_know_each_other_by_name_follow_a_new_address() -> None:
    with mufakat_world(1, groups=("lock",), settings={"MUFAKAT_CLUSTER_ID": "ours"}, by_name=True) as world:
        node, foreign = world.nodes["n2"], world.add_foreign_node("n2")
        old = node.host.address

        world.swap_addresses(node, foreign)
        foreign.start()
        world.until(lambda: foreign.is_serving, 5.0, "the other cluster serves")
        world.heal()
        world.until_all_serve()

        assert old == foreign.host.address != node.host.address
        assert [node.host.address] == world.network.records["n2"]
        assert not world.failures
