"""Bounds the work of idle nodes, on the simulated clock."""

from collections import Counter
from threading import current_thread

import pytest
from aiohttp import ClientRequest

from mufakat_server.services.simulation.world import mufakat_world
from tests.simulation.fixtures.redis_world import SETTINGS

pytestmark = pytest.mark.long

SECONDS = 10
#: Callbacks that follow each other within this time count as one wake-up, such as a heartbeat and its replies.
AWAKE_US = 2_000
#: Limits per second. Heartbeats cause 20 wake-ups and 20 Raft turns.
WAKE_UPS_MAX = {"lock": 23, "queue": 24, "cache": 27}
TURNS_MAX = 21


@pytest.mark.parametrize("group", WAKE_UPS_MAX)
def test_an_idle_node_sends_no_http_request_and_wakes_mostly_for_heartbeats(group, monkeypatch):
    wake_ups, turns, requests, ran_us = Counter(), Counter(), Counter(), Counter()
    test_thread = current_thread()

    def count_calls(owner, name, counts):
        original = getattr(owner, name)

        def counted(*arguments, **options):
            # A patched class also serves the real clients in other threads of this process.
            if current_thread() is test_thread:
                counts[world.loop.process.name] += 1
            return original(*arguments, **options)

        monkeypatch.setattr(owner, name, counted)

    def after_round(process):
        wake_ups[process.name] += world.loop.now_us - ran_us[process.name] > AWAKE_US
        ran_us[process.name] = world.loop.now_us

    with mufakat_world(seed=5, groups=(group,), settings=SETTINGS) as world:
        world.sleep(5)
        world.loop.after_round = after_round
        count_calls(ClientRequest, "__init__", requests)
        for node in world.nodes.values():
            count_calls(node.context.nodes[group], "turn", turns)

        world.sleep(SECONDS)

        assert (requests, world.failures) == ({}, [])
        for name in world.nodes:
            assert 19 <= wake_ups[name] / SECONDS <= WAKE_UPS_MAX[group]
            assert 19 <= turns[name] / SECONDS <= TURNS_MAX


@pytest.mark.parametrize("lease_ms", [150, 210, 600])
def test_idle_nodes_keep_their_read_leases_although_replies_wait(lease_ms):
    with mufakat_world(seed=5, groups=("cache",), settings={"MUFAKAT_CACHE_LEASE_MS": str(lease_ms)}) as world:
        world.sleep(5)
        for _ in range(200):
            world.sleep(0.003)
            assert all(node.context.nodes["cache"].may_serve_locally() for node in world.nodes.values())
