"""Tests that a command which stalls its leader runs at most twice, and that other commands survive all elections.

The simulator has no processor time, so a freeze at the start of a script stands for a blocking Lua operation.
"""

import asyncio
from dataclasses import replace
from itertools import chain, count, repeat

import pytest

from mufakat_server.services.protocols.redis.scripts.lua import Interpreter
from mufakat_server.services.protocols.redis.staging.long_runs import NeedsLongRun
from mufakat_server.services.protocols.redis.table import COMMANDS, NO_KEYS, Command
from mufakat_server.services.simulation.world import mufakat_world
from tests.services.protocols.redis.tools import said
from tests.simulation.fixtures.redis_world import connect
from tests.simulation.fixtures.script_world import roles, start_script, store_of
from tests.simulation.fixtures.script_world import world as world
from tests.simulation.harness.plan import REDIS_PORT

pytestmark = pytest.mark.long

SETTINGS = {"MUFAKAT_REDIS_PORT": str(REDIS_PORT)}
STALLED = "ERR the command had no effect: it stalled a cache node 2 times"
#: `KEYS` makes it a long run.
SCRIPT = "EVAL", "redis.call('keys', 'none') return redis.call('incr', 'n')", 0


def stall(world, monkeypatch, *, seconds=3, times=100, is_long=True):
    """Freezes the node in the script's first runs; with `is_long`, only in long runs. Returns a list that
    gets the node's name for each such attempt."""
    stalled, run = [], Interpreter.run

    def stalling_run(self, staged, *arguments, **options):
        is_counted = (staged.long_run is not None) == is_long
        if (is_counted or not is_long) and len(stalled) < times:
            node = world.nodes[staged.context.node_id]
            stalled.extend([node.name] * is_counted)
            world.loop.after(0, node.freeze)
            world.loop.after(round(seconds * 1e6), node.thaw)
            self._stopwatch_s = chain([0.0], repeat(seconds)).__next__
        return run(self, staged, *arguments, **options)

    monkeypatch.setattr(Interpreter, "run", stalling_run)
    return stalled


async def run_script(node):
    client = await connect(node)
    return await client(*SCRIPT), await client("GET", "n")


@pytest.mark.parametrize("is_long", [True, False], ids=["long run", "batch"])
@pytest.mark.parametrize("place", [0, 1, 2])
def test_a_command_gets_an_error_after_its_second_stall(world, monkeypatch, place, is_long):
    stalled = stall(world, monkeypatch, is_long=is_long)

    error, value = world.run(run_script(roles(world)[place]))

    assert (error[: len(STALLED)], value, len(stalled)) == (STALLED, None, 2)


def test_a_single_node_does_not_repeat_a_stalling_command_for_ever(monkeypatch):
    """The node keeps its term. It takes the stall for an outage, which discards the large commit."""
    with mufakat_world(seed=5, nodes=1, groups=("cache",), settings=SETTINGS) as world:
        world.sleep(3)
        stalled = stall(world, monkeypatch)

        error, value = world.run(run_script(world.nodes["n1"]))

    assert (error[: len(STALLED)], value, len(stalled)) == (STALLED, None, 2)


@pytest.mark.parametrize("nodes", [1, 3])
def test_an_attempt_that_a_stall_has_ended_does_not_stall_the_node_again(monkeypatch, nodes):
    stalls = []

    def block(staged, arguments):
        if staged.long_run is None:
            raise NeedsLongRun
        stalls.append(node := world.nodes[staged.context.node_id])
        world.loop.after(0, node.freeze)
        world.loop.after(3_000_000, node.thaw)
        staged.long_run.pause()

    async def run():
        return await (await connect(world.nodes["n1"]))("EVAL", "for _ = 1, 5 do redis.call('block') end", 0)

    monkeypatch.setitem(COMMANDS, b"BLOCK", Command("block", 1, "client", NO_KEYS, block))
    with mufakat_world(seed=5, nodes=nodes, groups=("cache",), settings=SETTINGS) as world:
        world.sleep(3)

        assert (world.run(run())[: len(STALLED)], len(stalls)) == (STALLED, 2)


@pytest.mark.parametrize(("times", "value"), [(1, b"1"), (100, None)])
def test_a_disconnect_changes_neither_the_limit_nor_the_outcome(world, monkeypatch, times, value):
    stalled = stall(world, monkeypatch, times=times)

    async def leave():
        client = await connect(roles(world)[1])
        client.writer.write(said(*SCRIPT))
        await asyncio.sleep(0.3)
        client.writer.close()
        await asyncio.sleep(20)
        return await (await connect(roles(world)[1]))("GET", "n")

    assert (world.run(leave()), len(stalled)) == (value, min(times, 2))


def test_the_other_commands_of_the_pipeline_and_of_other_clients_run_once(world, monkeypatch):
    stall(world, monkeypatch, is_long=False)
    origin = roles(world)[1]

    async def run():
        client, other = await connect(origin), await connect(origin)
        return await asyncio.gather(client.together(("INCR", "a"), SCRIPT, ("INCR", "a")), other("INCR", "b"))

    (first, error, second), other = world.run(run())
    assert (first, error[: len(STALLED)], second, other) == (1, STALLED, 2, 1)


@pytest.mark.parametrize(("fault", "repair"), [("freeze", "thaw"), ("kill", "start")])
def test_a_long_script_survives_many_elections_that_it_has_not_caused(world, fault, repair):
    origin = roles(world)[1]

    async def run():
        script = await start_script(origin, "redis.call('incr', 'n')", 4, "return redis.call('get', 'n')")
        for _ in range(4):
            leader = world.leader("cache")
            assert store_of(leader).large is not None and not script.done()
            is_origin = leader is origin
            getattr(leader, "freeze" if is_origin else fault)()
            await asyncio.sleep(1.5)
            getattr(leader, "thaw" if is_origin else repair)()
            await asyncio.sleep(1)
        return await script

    assert world.run(run()) == b"1"


def test_a_second_attempt_may_stall_and_complete(world, monkeypatch):
    """The stalls are too short for an election. The first attempt is lost for another reason."""
    leader, origin, _ = roles(world)
    stalled = stall(world, monkeypatch, seconds=0.32, is_long=False)

    async def run():
        script = await start_script(origin, "redis.call('incr', 'n')", 2, "return redis.call('get', 'n')")
        await asyncio.sleep(1)
        leader.stop()
        return await script

    assert (world.run(run()), len(stalled)) == (b"1", 2)


@pytest.mark.parametrize("is_long", [True, False], ids=["long run", "batch"])
def test_a_freeze_is_no_stall_if_the_script_has_used_little_processor_time(world, monkeypatch, is_long):
    stalled, readings = stall(world, monkeypatch, times=3, is_long=is_long), count(1)
    for node in world.nodes.values():
        node.context.environment = replace(node.context.environment, cpu_s=lambda: next(readings) / 1000)

    assert (world.run(run_script(roles(world)[1])), len(stalled)) == ((1, b"1"), 3)
