"""Tests on simulated nodes that cached values expire during an outage, and that nothing else makes them expire."""

import asyncio

import aiohttp
import pytest

from mufakat_server.raft.messaging.queries import Queries
from mufakat_server.services.cache.local import outages
from tests.simulation.fixtures.redis_world import connect
from tests.simulation.fixtures.redis_world import world as world

pytestmark = pytest.mark.long

DAY_US = 86_400_000_000


def ask(world, *commands, at=None):
    async def send():
        return await (await connect(at or world.leader("cache"))).together(*commands)

    return world.run(send())


def wait_for_leader(world):
    def serves():
        node = world.leader("cache")
        return node is not None and not node.context.starting and node.context.nodes["cache"].may_serve_locally()

    world.until(serves, 30, "a leader serves")


def outage(world, seconds, *, started=None):
    for node in world.nodes.values():
        node.kill()
    world.sleep(seconds)
    for name in started or world.nodes:
        world.nodes[name].start()
    wait_for_leader(world)


def counted_s(world):
    return world.leader("cache").context.nodes["cache"].machine.inner.store.outages_ms / 1000


@pytest.mark.parametrize(("fault", "count"), [("power_off", 3), ("kill", 2), ("suspend", 3), ("freeze", 2)])
def test_first_reads_after_an_outage_see_expired_values_and_held_locks(world, fault, count):
    async def put():
        async with aiohttp.ClientSession() as session:
            body = {"key": "http", "val": 1, "ttl": 8}
            await session.post(f"{world.url('n1')}/cache/put", json=body, raise_for_status=True)

    async def first_read(node):
        while True:
            reply = await (await connect(node))("MGET", "code", "http", "lock") if node.is_serving else None
            if isinstance(reply, list):
                return reply
            await asyncio.sleep(0.001)

    async def read_everywhere():
        return await asyncio.gather(*map(first_read, world.nodes.values()))

    world.run(put())
    ask(world, ("SET", "code", 1, "EX", 8), ("SET", "lock", 1, "NX", "EX", 8), ("HSET", "session", 1, 1))
    written_us = world.loop.now_us
    ask(world, ("EXPIRE", "session", 100))
    assert world.run(read_everywhere()) == [[b"1"] * 3] * 3

    for node in [*world.nodes.values()][:count]:
        getattr(node, fault)()
    world.sleep(10)
    world.heal()

    assert world.run(read_everywhere()) == [[None, None, b"1"]] * 3
    (left_ms,) = ask(world, ("PTTL", "session"))
    assert 0 <= left_ms + (world.loop.now_us - written_us) / 1000 - 100_000 < 300


@pytest.mark.parametrize("pause_s", [0.3, 2, 2.6, 2.9, 30])
@pytest.mark.nightly_except("0.3", "30")
def test_pauses_of_the_whole_host_keep_the_leader_and_age_values(world, pause_s):
    state = world.leader("cache").context.nodes["cache"].core.state
    term, written_us = state.term, world.loop.now_us
    ask(world, ("SET", "k", 1, "EX", 1_000))

    for _ in range(3):
        for node in world.nodes.values():
            node.suspend()
        world.sleep(pause_s)
        world.heal()
        world.sleep(1)

    (left_ms,) = ask(world, ("PTTL", "k"))
    assert state.term == term
    assert 0 <= left_ms + (world.loop.now_us - written_us) / 1000 - 1_000_000 < 500


def test_write_that_waits_for_the_end_of_an_outage_gets_its_whole_time_to_live(world):
    survivor, *others = world.nodes.values()
    for node in others:
        node.freeze()
    world.sleep(10)
    world.heal()

    assert ask(world, ("SET", "k", 1, "EX", 5), at=survivor) == ["OK"]
    assert (ask(world, ("TTL", "k")), counted_s(world) > 8) == ([5], True)


def test_elections_and_clock_jumps_count_neither_now_nor_in_a_later_outage(world):
    for _ in range(6):
        for node in world.nodes.values():
            node.wall_beginning_us += DAY_US
        world.leader("cache").freeze()
        world.sleep(2)
        world.heal()
        world.sleep(outages.REFRESH_SECONDS + 0.5)
    assert counted_s(world) == 0

    outage(world, 60)

    assert 60 < counted_s(world) < 65


@pytest.mark.parametrize("name", ["n1", "n2", "n3"])
@pytest.mark.parametrize("error_us", [DAY_US, -DAY_US])
@pytest.mark.nightly_except("*-n1")
def test_one_wrong_clock_at_a_restart_is_outvoted(world, name, error_us):
    ask(world, ("SET", "k", 1))
    world.nodes[name].wall_beginning_us += error_us

    outage(world, 60)

    assert 60 < counted_s(world) < 62


def test_node_that_missed_one_outage_helps_to_measure_the_next(world):
    ask(world, ("SET", "k", 1))
    outage(world, 60, started=("n1", "n2"))
    world.nodes["n2"].wall_beginning_us += DAY_US

    outage(world, 60, started=("n2", "n3"))

    assert 120 < counted_s(world) < 124


def test_unconfirmed_outage_is_not_counted_at_the_next_restart(world):
    world.nodes["n1"].wall_beginning_us -= 60_000_000
    outage(world, 60, started=("n1", "n2"))
    ask(world, ("SET", "fresh", 1, "EX", 30))
    world.nodes["n1"].wall_beginning_us += 60_000_000

    outage(world, 2)

    assert 25 < ask(world, ("TTL", "fresh"))[0] < 29


def test_cache_serves_if_no_peer_reports_its_clocks(world, monkeypatch):
    monkeypatch.setattr("mufakat_server.raft.messaging.queries.Queries.probe", lambda *_: asyncio.sleep(0))
    ask(world, ("SET", "k", 1, "EX", 30))

    outage(world, 60)

    assert ask(world, ("GET", "k")) == [b"1"]


def pause_host(world, seconds):
    for node in world.nodes.values():
        node.suspend()
    world.sleep(seconds)
    for node in world.nodes.values():
        node.resume()


def lateness_ms(world, written_us):
    """Returns how much too late the key `k` will expire. It was written with a TTL of 1,000 s."""
    world.heal()
    world.sleep(2)
    wait_for_leader(world)
    (left_ms,) = ask(world, ("PTTL", "k"))
    return left_ms + (world.loop.now_us - written_us) / 1000 - 1_000_000


def pause_twice(world):
    pause_host(world, 10)
    world.sleep(0.05)
    pause_host(world, 10)


def replace_leader(world):
    leader = world.leader("cache")
    leader.power_off()
    for node in world.nodes.values():
        node.disk.heal()
    world.until(lambda: world.leader("cache") not in (None, leader), 30, "another node leads")


@pytest.mark.parametrize(
    "interrupt",
    [
        pytest.param(lambda world: pause_host(world, 3), id="pause"),
        pause_twice,
        replace_leader,
        pytest.param(lambda world: [node.kill() for node in world.nodes.values()], id="restart"),
        pytest.param(lambda world: [node.power_off() for node in world.nodes.values()], id="power_off"),
    ],
)
def test_outage_counts_once_if_its_entry_is_interrupted(world, interrupt):
    raft, written_us = world.leader("cache").context.nodes["cache"], world.loop.now_us
    ask(world, ("SET", "k", 1, "EX", 1_000))
    last_index = raft.core.log.last_index
    for node in world.nodes.values():
        node.disk.hang()
    pause_host(world, 120)
    world.until(lambda: raft.core.log.last_index > last_index, 5, "the leader logs the outage")

    interrupt(world)
    world.sleep(0.05)

    assert 0 <= lateness_ms(world, written_us) < 1_500


def test_leader_with_an_overestimated_offset_does_not_lengthen_the_next_outage(world, monkeypatch):
    """The offset of `n3` grows by a day, because `n3` is absent while `n2` restarts with a wrong clock."""
    monkeypatch.setattr(outages, "REFRESH_SECONDS", 1_000)
    world.sleep(3)
    n1, n2, n3 = world.nodes.values()
    written_us = world.loop.now_us
    ask(world, ("SET", "k", 1, "EX", 1_000))
    n2.wall_beginning_us += DAY_US
    n3.freeze()
    for node in (n1, n2):
        node.kill()
        node.start()
    world.sleep(10)
    for _ in range(20):
        world.heal()
        world.sleep(1)
        if world.leader("cache") is n3:
            break
        world.leader("cache").freeze()
        world.sleep(2)
    assert world.leader("cache") is n3

    pause_host(world, 20)

    assert 0 <= lateness_ms(world, written_us) < 5_000


def test_pause_between_the_replies_and_the_entry_drops_no_outage(world, monkeypatch):
    """The leader's task continues before its Raft core has noticed the second pause."""
    probe, replies, has_all = Queries.probe, [], asyncio.Event()

    async def probe_then_pause(*arguments):
        replies.append(reply := await probe(*arguments))
        if len(replies) == 2:
            has_all.set()
            for node in world.nodes.values():
                node.clock.suspend(20_000_000)
                node.wall_beginning_us += 20_000_000
        await has_all.wait()
        return reply

    monkeypatch.setattr(Queries, "probe", probe_then_pause)

    pause_host(world, 60)
    world.sleep(3)

    assert 79 < counted_s(world) < 80
