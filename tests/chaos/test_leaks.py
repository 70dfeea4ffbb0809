"""Tests that the soak test's checks of the memory tell a leak from noise."""

import platform
import random
import sys
from collections import Counter

import pytest

import mufakat
from bench.nodes import Nodes
from mufakat_server.services.cache.local.lines import LocalLine
from mufakat_server.services.simulation.world import mufakat_world
from tests.chaos.faults import ask
from tests.chaos.soak import leaks, probe
from tests.chaos.soak.census import CYCLES_MIN, WARM_UP_CYCLES, Census, stops_growing
from tests.chaos.soak.leaks import MIB, Measurement, has_no_leak
from tests.chaos.soak.probe import Heap
from tests.chaos.soak.resources import FULL_SECONDS, PERIOD_SECONDS
from tests.chaos.soak.schedule import SURVIVOR
from tests.chaos.soak.simulated import census_of
from tests.cluster.tools import free_node_port


def measurements(kept_mib):
    return [
        Measurement(period * PERIOD_SECONDS, Heap(0, int(kept * MIB), *[0] * 7), Counter(list=period * 100, dict=5))
        for period, kept in enumerate(kept_mib, 1)
    ]


@pytest.mark.parametrize(("leak_mib", "passed"), [(0, True), (1, False)])
def test_a_leak_of_one_mib_in_each_period_fails_and_noise_passes(leak_mib, passed):
    for chance in map(random.Random, range(200)):
        kept = [140 + leak_mib * period + chance.uniform(-0.4, 0.4) for period in range(6)]

        assert has_no_leak(measurements(kept)).passed is passed, kept


@pytest.mark.parametrize("outlier", range(6))
@pytest.mark.parametrize("error_mib", [-30, 30])
@pytest.mark.parametrize(("leak_mib", "passed"), [(0, True), (1, False)])
def test_one_outlier_does_not_change_the_verdict(outlier, error_mib, leak_mib, passed):
    kept = [140 + leak_mib * period + error_mib * (period == outlier) for period in range(6)]

    assert has_no_leak(measurements(kept)).passed is passed


def test_a_failure_names_the_types_that_have_grown():
    assert has_no_leak(measurements(range(6))).text.endswith("new containers: 400 list")


@pytest.mark.parametrize("periods", [0, FULL_SECONDS // PERIOD_SECONDS - 1])
def test_a_short_run_has_no_verdict(periods):
    assert has_no_leak(measurements(range(periods))).passed is None


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the probe reads the statistics of glibc")
async def test_the_probe_tells_the_data_of_a_real_node_from_its_log(tmp_path, monkeypatch):
    monkeypatch.setattr(leaks, "PROBES", 1)
    monkeypatch.setattr(leaks, "PROBE_PAUSE_SECONDS", 0)
    prefix = (sys.executable, "-P", probe.__file__, str(tmp_path), "0")
    with Nodes(tmp_path, [("127.0.0.1", free_node_port())], prefixes=[prefix]).running() as nodes:
        before = (await leaks.measure(nodes.processes[0].pid, tmp_path, 0)).heap
        for number in range(200):
            assert await ask(nodes, 0, "/cache/put", {"key": f"key-{number % 100}", "value": "x" * (MIB // 20)})
        after = (await leaks.measure(nodes.processes[0].pid, tmp_path, 0)).heap

    assert 5 < (after.kept - before.kept) / MIB < 7
    assert 5 < (after.logs - before.logs) / MIB


@pytest.mark.parametrize(
    ("count", "passed"),
    [
        (lambda cycle: min(cycle, WARM_UP_CYCLES) * 1_000, True),
        (lambda cycle: cycle % 7 * 1_000, True),
        (lambda cycle: 1_000 * (cycle == CYCLES_MIN - 1), True),
        (lambda cycle: cycle, False),
        (lambda cycle: cycle % 7 * 100 + 30 * cycle, False),
    ],
    ids=["warm-up", "sawtooth", "peak", "one in each cycle", "leak under a sawtooth"],
)
def test_the_number_of_objects_must_stop_growing(count, passed):
    censuses = [Census(Counter({"rest list": count(cycle), "rest str": 5}), Counter()) for cycle in range(CYCLES_MIN)]

    assert stops_growing(censuses, "objects").passed is passed
    assert stops_growing(censuses[1:], "objects").passed is None


@pytest.mark.long
def test_the_census_counts_the_objects_of_one_simulated_node():
    class Leaked:
        pass

    with mufakat_world(1) as world:
        world.until_all_serve()
        for count, node in enumerate(world.nodes.values(), 1):
            node.context.nodes["queue"].machine.leaked = [Leaked() for _ in range(count * 100)]
        census = census_of(world).objects

    assert {f"state {Leaked.__qualname__}": 100} == {name: n for name, n in census.items() if "Leaked" in name}


@pytest.mark.long
def test_the_census_tells_valid_local_copies_from_outdated_ones():
    async def write(url):
        async with mufakat.connect(url) as client:
            for key in "abcd":
                await client.cache().put(key, "value")

    with mufakat_world(1) as world:
        world.until_all_serve()
        node = [*world.nodes.values()][SURVIVOR]
        world.run(write(world.url(node.name)))
        for key in ("a", "removed"):
            node.context.services.cache.coherence._held.put(key, LocalLine(version=1, size=1))
        census = census_of(world).objects

    assert (census["valid LocalLine"], census["copies LocalLine"]) == (3, 2)


@pytest.mark.parametrize(("name", "passed"), [("valid LocalLine", True), ("copies LocalLine", False)])
def test_only_outdated_local_copies_must_stop_growing(name, passed):
    censuses = [Census(Counter({name: cycle, "rest str": 5}), Counter()) for cycle in range(CYCLES_MIN)]

    assert stops_growing(censuses, "objects").passed is passed
