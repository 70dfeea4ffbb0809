"""Tests `mufakat.testing.simulated_cluster`, which runs hours of an application in virtual time."""

import asyncio
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from functools import wraps
from typing import Any

import pytest
from taskiq.api import run_receiver_task
from taskiq.kicker import AsyncKicker

import mufakat
import mufakat.sync
from mufakat.taskiq import MufakatBroker, MufakatResultBackend
from mufakat.testing import ClusterFailed, simulated_cluster
from mufakat_server.services.simulation.cluster import SimulatedCluster
from tests.library.scripted import concurrently

pytestmark = pytest.mark.long

EVENING = datetime(2026, 3, 1, 22, tzinfo=UTC)
FAULTS = ("kill", "freeze", "cut")


@pytest.fixture
def nodes() -> Iterator[SimulatedCluster]:
    with simulated_cluster(now=EVENING) as nodes:
        yield nodes


@pytest.fixture
def mk(nodes: SimulatedCluster) -> mufakat.Client:
    return mufakat.connect(nodes.addresses)


def simulated(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Runs an async test in the virtual time of `nodes`, and closes its client `mk` afterwards."""

    async def story(**fixtures: Any) -> None:
        async with fixtures.get("mk", nullcontext()):
            await test(**fixtures)

    return wraps(test)(lambda **fixtures: fixtures["nodes"].run(story(**fixtures)))


@pytest.mark.parametrize("when", [{"delay": 36_000}, {"at": EVENING + timedelta(hours=10)}], ids=["delay", "at"])
@simulated
async def test_message_delayed_by_ten_hours_arrives_on_time(nodes, mk, when):
    await mk.queue("mail").send("hello", **when)
    async for message in mk.queue("mail").consume():
        await message.ack()
        break

    assert timedelta(0) <= nodes.datetime.now(UTC) - EVENING - timedelta(hours=10) < timedelta(seconds=0.1)


@pytest.mark.parametrize("fault", ["none", *(pytest.param(each, marks=pytest.mark.long) for each in FAULTS)])
@simulated
@pytest.mark.nightly_except("none", "kill")
async def test_idle_day_needs_few_simulation_events(nodes, fault):
    """`services.simulation.skipping` must know each periodic task of a node, or that task is simulated all day."""
    before = nodes.world.loop.events
    if fault != "none":
        await getattr(nodes, fault)(await nodes.leader("lock"))

    await asyncio.sleep(86_400)

    assert nodes.world.loop.events - before < 30_000


@pytest.mark.nightly
@simulated
async def test_scheduled_messages_arrive_on_time_at_a_small_constant_cost(nodes, mk):
    """Regression: each due time simulated 0.6 s of heartbeats, and left a cancelled timer that slowed all skips."""
    loop, late, costs = nodes.world.loop, [], []

    await mk.queue("jobs").schedule("tick", cron="* * * * *", payload=1)
    async for message in mk.queue("jobs").consume():
        late.append(nodes.datetime.now(UTC).timestamp() % 60)
        await message.ack()
        if len(late) in (10, 110):
            costs.append((loop.events, len(loop._queue)))
        if len(late) == 110:
            break

    (events_before, timers_before), (events, timers) = costs
    assert max(late) < 0.1
    assert events - events_before < 100 * 250
    assert timers - timers_before < 30


@simulated
async def test_renewed_lock_lasts_all_night_and_an_unrenewed_lock_expires(nodes, mk):
    async with mk.lock("A", ttl=600) as held:
        await asyncio.sleep(36_000)
        held.ensure_held()
        assert (await mk.ask("lock.acquire", {"key": "B", "client_id": "me", "ttl": 600}))["ok"]
        for seconds, is_held in ((598, True), (3, False)):
            await asyncio.sleep(seconds)
            assert (await mk.ask("lock.status", {"key": "B"}, changes=False))["held"] == is_held


@simulated
async def test_rate_limited_move_follows_virtual_time(nodes, mk):
    for number in range(3):
        await mk.queue("letters").send(number)
    await asyncio.sleep(3600)
    await mk.ask("queue.move", {"queue": "letters", "to": "jobs", "per_second": 1})
    await asyncio.sleep(1.5)
    assert (await mk.queue("letters").stats())["ready"] == 1
    await asyncio.sleep(3600)
    assert (await mk.queue("jobs").stats())["ready"] == 3


@simulated
async def test_skipped_time_survives_a_leader_change(nodes, mk):
    """The new leader continues from the last cluster time that the nodes received."""
    await mk.queue("mail").send("hello", delay=3_600)
    await asyncio.sleep(3_500)
    await nodes.kill_leader("queue")
    before_s = time.monotonic()

    assert await mk.queue("mail").take(wait=200)
    assert 90 < time.monotonic() - before_s < 110


@simulated
async def test_nodes_can_fail_and_recover(nodes, mk):
    failover = await nodes.kill_leader("cache")
    assert failover.old != failover.new == await nodes.leader("cache")
    assert 0 < failover.seconds < 10
    await nodes.start(failover.old)
    for fail, mend in ((nodes.freeze, nodes.thaw), (nodes.stop, nodes.start)):
        node = await nodes.leader("cache")
        await fail(node)
        assert await mk.cache().incr(node) > 0
        await mend(node)
    await nodes.cut(await nodes.leader("cache"))
    assert await mk.cache().incr("cut") == 1
    await nodes.mend()


@pytest.mark.nightly
@simulated
async def test_resumed_hosts_keep_their_timer_interval(nodes):
    """Time was skipped while the hosts were suspended. A node with late timers would not start an election."""
    for node in nodes.nodes:
        nodes.world.nodes[node].suspend()
        await asyncio.sleep(25)
        nodes.world.nodes[node].resume()
        await asyncio.sleep(8)

    replicas = [replica for node in nodes.world.nodes.values() for replica in node.context.nodes.values()]
    assert max(replica.now_ms() - replica.core.now_ms for replica in replicas) < 200


def test_python_clocks_follow_virtual_time_only_inside_the_simulation(nodes):
    real: Any = nodes.datetime(2026, 3, 2, 8, tzinfo=UTC)
    assert type(real) is datetime and isinstance(real, nodes.datetime)

    async def story() -> None:
        await nodes.sleep_until(real)
        assert timedelta(0) <= nodes.datetime.now(UTC) - real < timedelta(seconds=0.01)
        assert abs(time.time() - real.timestamp()) < 0.01
        before_s = time.monotonic()
        await asyncio.to_thread(time.sleep, 3_600)
        assert 3_600 <= time.monotonic() - before_s < 3_601
        with pytest.raises(ValueError, match="is in the past"):
            await nodes.sleep_until(real)

    before_s = time.time()
    nodes.run(story())

    assert 0 <= time.time() - before_s < 3_600


@simulated
async def test_sync_worker_function_runs_in_virtual_time(nodes, mk):
    """With a real thread, days of virtual time would pass before the function returns."""
    done = []

    @mk.queue("mail").worker
    def send(to: str) -> None:
        time.sleep(20)
        done.append((to, nodes.datetime.now(UTC) - EVENING))

    working = asyncio.create_task(mk.run())
    await mk.queue("mail").send("arya@example.org")
    await asyncio.sleep(3_600)
    working.cancel()

    ((to, after),) = done
    assert to == "arya@example.org" and timedelta(seconds=20) <= after < timedelta(seconds=21)


@simulated
async def test_delayed_taskiq_task_runs_an_hour_later(nodes):
    broker = MufakatBroker(nodes.addresses).with_result_backend(MufakatResultBackend(nodes.addresses))

    @broker.task
    async def tell() -> float:
        return nodes.datetime.now(UTC).timestamp()

    broker.is_worker_process = True
    await broker.startup()
    async with concurrently(run_receiver_task(broker)):
        task = await AsyncKicker(tell.task_name, broker, {"delay": 3_600}).kiq()
        result = await task.wait_result(check_interval=60, timeout=4_000)
    await broker.shutdown()

    assert 3_600 <= result.return_value - EVENING.timestamp() < 3_602


def test_timeout_error_shows_where_the_test_is_waiting(nodes):
    async def wait_for_nothing() -> None:
        await asyncio.Event().wait()

    async def story() -> None:
        await wait_for_nothing()

    with pytest.raises(ClusterFailed, match=r"(?s)Timed out after 3600 s.*in story.*in wait_for_nothing"):
        nodes.run(story(), within=3_600)


async def test_simulation_inside_a_running_event_loop_gives_a_helpful_error():
    with pytest.raises(ClusterFailed, match="Make the test a plain function"), simulated_cluster():
        pass


def test_using_a_closed_simulation_suggests_a_yield_fixture():
    """Regression: the error misleadingly reported a timeout after two days."""
    with simulated_cluster() as nodes:
        pass
    with pytest.raises(ClusterFailed, match="use `yield` instead of `return`"):
        nodes.run(asyncio.sleep(1))


@pytest.mark.nightly
@pytest.mark.parametrize("missing", ["greenlet", "mufakat_server"])
def test_missing_dependency_error_shows_the_install_command(missing):
    program = f"import sys, mufakat.testing\nsys.modules[{missing!r}] = None\nmufakat.testing.simulated_cluster()"
    run = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert run.stderr.splitlines()[-1].endswith("-m pip install .`")


def test_sync_client_in_a_simulation_suggests_the_asyncio_client(nodes):
    with pytest.raises(ClusterFailed, match=r"mufakat\.connect"):
        mufakat.sync.connect(nodes.addresses)


def test_unknown_group_or_node_error_lists_the_valid_names(nodes):
    with pytest.raises(ValueError, match="The groups are: lock, queue, cache"):
        nodes.run(nodes.leader("mail"))
    with pytest.raises(ValueError, match="The nodes are: node1, node2, node3"):
        nodes.run(nodes.kill("nonsense"))


PRINTS_DIGESTS = """
import asyncio
import mufakat
from mufakat.testing import simulated_cluster

def run(seed):
    with simulated_cluster(seed=seed) as nodes:
        async def story():
            async with mufakat.connect(nodes.addresses) as mk, mk.lock("A"):
                await nodes.kill_leader("lock")
                await asyncio.sleep(60)

        nodes.run(story())
        return nodes.world.loop.digest

print(run(7), run(7), run(8))
"""


@pytest.mark.nightly
def test_the_same_seed_gives_the_same_run():
    """Runs in a separate process, because threads left by earlier tests would share the `random` generator."""
    run = subprocess.run([sys.executable, "-c", PRINTS_DIGESTS], capture_output=True, text=True, check=True)

    first, again, other = run.stdout.split()
    assert first == again != other


async def fail_in_the_background() -> None:
    async def fail() -> None:
        raise ConnectionError("in the background")

    asyncio.create_task(fail())  # noqa: RUF006 - that is the mistake
    await asyncio.sleep(1)


def test_unhandled_background_error_fails_the_test():
    with pytest.raises(ClusterFailed, match="in the background") as raised, simulated_cluster() as nodes:
        nodes.run(fail_in_the_background())
    assert isinstance(raised.value.__cause__, ConnectionError)


def test_background_error_is_attached_to_a_failing_test():
    with pytest.raises(AssertionError) as raised, simulated_cluster() as nodes:
        nodes.run(fail_in_the_background())
        raise AssertionError
    assert "in the background" in raised.value.__notes__[0]
