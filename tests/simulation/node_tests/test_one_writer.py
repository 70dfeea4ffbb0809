"""Tests Redis writes at the leader and large commits on simulated nodes, with faults at chosen moments."""

import asyncio
from itertools import product

import pytest

from mufakat_server.services.cache.replicated import uploads
from mufakat_server.services.cache.replicated.store import TRANSITION_TOPIC
from mufakat_server.services.protocols.redis.staging import changes
from mufakat_server.services.protocols.redis.table import COMMANDS, NO_KEYS, Command
from mufakat_server.services.protocols.redis.writes import long_write, writer
from mufakat_server.services.protocols.redis.writes.unapplied import Origin
from tests.services.protocols.redis.tools import said
from tests.simulation.fixtures.redis_world import connect
from tests.simulation.fixtures.script_world import KEYS, post, roles, start_script, store_of, until
from tests.simulation.fixtures.script_world import world as world

pytestmark = pytest.mark.long

COUNT_ALL = "for _, key in ipairs(KEYS) do redis.call('incr', key) end return redis.call('lpop', 'jobs')"


async def timed(awaitable):
    began = asyncio.get_running_loop().time()
    return await awaitable, asyncio.get_running_loop().time() - began


MOMENTS = {
    "begun": lambda store: store.large is not None,
    "staging": lambda store: store.large is not None and store.large.changes,
    "decided": lambda store: store.unsettled,
    "settled": lambda store: store.large is None and store.line("k0"),
}


def count_all_with_fault(world, moment, fault):
    """Returns the reply of a large commit whose leader fails, and the values of its keys."""
    leader, origin, third = roles(world)

    async def run():
        client = await connect(origin)
        await client("RPUSH", "jobs", "first", "second")
        reply = asyncio.create_task(client("EVAL", COUNT_ALL, len(KEYS), *KEYS))
        await until(lambda: MOMENTS[moment](store_of(leader)))
        getattr(leader, fault)()
        return await reply, await (await connect(third))("MGET", *KEYS)

    return world.run(run())


@pytest.mark.catches("request_of_a_decided_commit_is_sent_again")
def test_a_new_leader_completes_a_decided_commit_and_does_not_run_it_again(world):
    assert count_all_with_fault(world, "decided", "kill") == (b"first", [b"1"] * len(KEYS))


@pytest.mark.parametrize(
    ("moment", "fault"),
    [each for each in product(MOMENTS, ("kill", "freeze", "stop")) if each != ("decided", "kill")],
)
@pytest.mark.nightly_except("*-kill", "decided-*")
def test_a_large_commit_runs_once_and_keeps_its_reply_when_the_leader_fails(world, moment, fault):
    assert count_all_with_fault(world, moment, fault) == (b"first", [b"1"] * len(KEYS))


@pytest.mark.catches("request_is_sent_again_before_the_new_term_is_applied")
def test_a_command_runs_once_if_only_the_next_leader_commits_it(world):
    leader, origin, third = roles(world)
    log = third.context.nodes["cache"].core.log

    async def run():
        client, last_index = await connect(origin), log.last_index
        reply = asyncio.create_task(client("INCR", "a"))
        await until(lambda: log.last_index > last_index)
        leader.kill()
        return await reply, await client("GET", "a")

    assert world.run(run()) == (1, b"1")


@pytest.mark.catches("decision_does_not_wait_for_holders")
def test_a_partitioned_node_serves_no_old_key_after_a_client_has_seen_a_large_commit(world):
    """The commit stores k39 first and k0 last. The follower serves k0 until its read lease ends."""
    leader, holder, _ = roles(world)

    async def run():
        client, observer, reader = await connect(leader), await connect(leader), await connect(holder)
        await reader("SET", "k0", 0)
        world.isolate(holder.name)
        client.writer.write(said("EVAL", COUNT_ALL, len(KEYS), *KEYS))
        await until(lambda: store_of(leader).unsettled)
        return await observer("GET", "k39"), (await reader("GET", "k0")).split()[0]

    assert world.run(run()) == (b"1", "LOADING")


def test_no_reader_sees_an_old_key_after_a_new_one(world):
    leader, origin, third = roles(world)

    async def run():
        client, reader = await connect(origin), await connect(third)
        await client("MSET", *(word for key in KEYS[1:] for word in (key, 0)))
        await reader("MGET", *KEYS)
        reads = [("GET", "k0"), ("GET", "k1"), ("DBSIZE",), ("KEYS", "k0"), ("EXISTS", "k0", "k39")]
        readers = [await connect(third) for _ in reads]
        client.writer.write(said("EVAL", COUNT_ALL, len(KEYS), *KEYS))
        await until(lambda: store_of(third).unsettled)
        assert await reader("GET", "k39") == b"1"
        assert "k1" in store_of(leader).unsettled
        return await asyncio.gather(*(each(*words) for each, words in zip(readers, reads, strict=True)))

    assert world.run(run()) == [b"1", b"1", 40, [b"k0"], 2]


@pytest.mark.parametrize("place", [0, 2], ids=["leader", "follower"])
def test_only_writes_of_the_keys_and_patterns_of_a_long_script_wait(world, place):
    node = roles(world)[place]

    async def run():
        clients = [await connect(node) for _ in range(4)]
        await post(world, node, "/cache/put", key="tagged", val=1, tags=["t"])
        uses = "redis.call('incr', 'a') redis.call('get', 'tagged') redis.call('keys', '*:x')"
        script = await start_script(roles(world)[1], uses, 0.5, "return redis.call('mget', 'a', 'b', 'tagged')")
        passing = [clients[0]("SET", "b", 7), clients[1]("GET", "a"), post(world, node, "/cache/incr", key="c")]
        waiting = [clients[2]("INCR", "a"), clients[3]("SET", "new:x", 1)]
        passed = await asyncio.gather(*map(timed, passing))
        waiting += [post(world, node, "/cache/incr", key="a"), post(world, node, "/cache/invalidate", tag="t")]
        waited = await asyncio.gather(*map(timed, waiting))
        assert max(seconds for _, seconds in passed) < 0.05 < 0.3 < min(seconds for _, seconds in waited)
        return await script, await clients[0]("MGET", "a", "tagged")

    assert world.run(run()) == ([b"1", b"7", b"1"], [b"3", None])


def test_redis_clients_outwait_a_very_long_script_and_http_writers_are_told_to_retry(world):
    _, origin, third = roles(world)

    async def run():
        script = await start_script(origin, "redis.call('incr', 'a')", 12, "return 'done'")
        waiting = (await connect(third))("INCR", "a")
        return await asyncio.gather(script, waiting, post(world, third, "/cache/incr", key="a"))

    done, count, rejection = world.run(run())
    assert (done, count, rejection["reason"]) == (b"done", 2, "overloaded")


def test_a_key_does_not_expire_under_a_script(world):
    _, origin, third = roles(world)

    async def run():
        reader = await connect(third)
        await reader.together(("SET", "a", 1, "PX", 200), ("SET", "b", 2, "PX", 200), ("SET", "c", 3, "PX", 200))
        ending = "redis.call('persist', 'a') return redis.call('mget', 'a', 'b')"
        script = await start_script(origin, "redis.call('get', 'a')", 3, ending)
        await asyncio.sleep(0.3)
        assert (await reader("GET", "c"), script.done()) == (None, False)
        return await reader("GET", "a"), await script, await reader("GET", "b")

    assert world.run(run()) == (b"1", [b"1", b"2"], None)


def test_a_client_that_leaves_while_it_waits_for_a_script_pops_nothing(world):
    _, origin, third = roles(world)

    async def run():
        client, worker = await connect(third), await connect(third)
        await client("RPUSH", "jobs", "job")
        script = await start_script(origin, "redis.call('llen', 'jobs')", 1)
        worker.writer.write(said("BLPOP", "jobs", 0))
        await asyncio.sleep(0.2)
        worker.writer.close()
        await script
        return await client("LPOP", "jobs")

    assert world.run(run()) == b"job"


def test_http_and_redis_clients_share_a_hot_key(world):
    leader, origin, _ = roles(world)

    async def by_http():
        for _ in range(15):
            assert (await post(world, leader, "/cache/incr", key="hot"))["ok"]

    async def run():
        client, others = await connect(origin), asyncio.gather(*(by_http() for _ in range(8)))
        slowest = max([(await timed(client("INCR", "hot")))[1] for _ in range(10)])
        await others
        return await client("GET", "hot"), slowest < 0.03

    assert world.run(run()) == (b"130", True)


def test_a_leader_stops_during_a_script_of_its_own_client(world):
    leader, other, _ = roles(world)

    async def run():
        script = await start_script(leader, "redis.call('set', 'a', 1)", 10)
        leader.stop()
        assert (await script).startswith("READONLY")
        return await (await connect(other))("INCR", "a")

    assert world.run(run()) == 1


def test_a_read_of_several_keys_does_not_miss_a_key_that_a_script_keeps_alive(world):
    """The first key is a local hit, and reaches its expiry while the second key is read through the log."""
    leader, origin, third = roles(world)

    async def run():
        reader = await connect(third)
        await (await connect(leader))("SET", "b", 2)
        await reader("SET", "a", 1, "PX", 150)
        script = await start_script(origin, "redis.call('persist', 'a')", 1)
        world.network.link(third.host, leader.host).delay_us = (150_000, 150_000)
        return await reader("MGET", "a", "b"), await script, await reader("GET", "a")

    assert world.run(run()) == ([b"1", b"2"], None, b"1")


def test_a_large_commit_runs_again_if_there_was_no_room_for_one_of_its_parts(world, monkeypatch):
    elements = [b"%d" % number * (500 if number == 400 else 1) for number in range(800)]
    monkeypatch.setattr(long_write, "PART_BYTES_MAX", 1_000)
    monkeypatch.setattr(uploads, "UPLOADS_BYTES_MAX", 0)
    world.loop.after(200_000, monkeypatch.setattr, uploads, "UPLOADS_BYTES_MAX", 1)

    async def run():
        return await (await connect(roles(world)[1])).together(("RPUSH", "l", *elements), ("LRANGE", "l", 0, -1))

    assert world.run(run()) == [len(elements), elements]


@pytest.mark.parametrize(("copies", "fits"), [(16, True), (19, False), (2600, False)])
def test_no_part_of_a_large_commit_is_logged_if_it_cannot_fit(world, copies, fits):
    """A snapshot would contain every staged copy of the list in full."""
    leader, origin, third = roles(world)
    copy_all = "redis.call('nap', 0) for i = 1, ARGV[1] do redis.call('copy', 'template', i) end return 'done'"
    staged = []

    def note_staged(_):
        staged.append(store_of(leader).large is not None and bool(store_of(leader).large.changes))

    async def run():
        client = await connect(origin)
        await post(world, leader, "/admin/limits", group="cache", limits={"bytes_max": 1 << 20})
        await client("RPUSH", "template", *["x" * 1000] * 50)
        world.loop.after_round = note_staged
        reply = await client("EVAL", copy_all, 0, copies)
        return reply[:3], await (await connect(third)).together(("SET", 0, "free"), ("DBSIZE",))

    assert world.run(run()) == ((b"don", ["OK", 2 + copies]) if fits else ("OOM", ["OK", 2]))
    assert any(staged) == fits


def test_a_script_that_lists_an_invalid_pattern_does_not_disturb_other_writes(world):
    _, origin, third = roles(world)

    async def run():
        listing = "local reply = redis.pcall('keys', string.rep('?', 2000))"
        script = await start_script(origin, listing, 0.5, "return reply")
        assert await (await connect(third))("SET", "a", 1) == "OK"
        return await script

    assert world.run(run()).startswith("ERR a pattern can have at most")


def test_a_client_can_wait_for_new_entries_of_many_streams(world):
    async def run():
        client = await connect(roles(world)[1])
        return await client("XREAD", "BLOCK", 10, "STREAMS", *KEYS, *["$"] * len(KEYS))

    assert world.run(run()) is None


def test_a_pipeline_of_many_short_words_needs_few_entries(world, monkeypatch):
    leader, origin, _ = roles(world)
    monkeypatch.setattr(changes, "SLICE_STEPS", 100_000)
    log = leader.context.nodes["cache"].core.log
    before = log.last_index

    async def run():
        return await (await connect(origin)).together(*[("RPUSH", "l", *["x"] * 100)] * 300)

    assert world.run(run())[-1] == 30_000
    assert log.last_index - before < 20


def test_a_large_commit_reports_exactly_the_keys_that_expired_before_it(world):
    leader, origin, _ = roles(world)
    transitions = []
    leader.context.nodes["cache"].subscribe(TRANSITION_TOPIC, transitions.extend)

    async def run():
        client = await connect(origin)
        await client.together(*[("SET", key, 1, "PX", 200) for key in KEYS], ("SET", "old", 1, "PX", 1))
        await asyncio.sleep(0.002)
        assert store_of(leader).has("old")
        script = "for _, key in ipairs(KEYS) do redis.call('set', key, 2) end redis.call('nap', 2)"
        other, reply = await connect(leader), asyncio.create_task(client("EVAL", script, len(KEYS) + 1, *KEYS, "old"))
        await asyncio.sleep(2)
        await until(lambda: store_of(leader).unsettled)
        await asyncio.gather(other("SET", "sweeps", 1), reply)

    world.run(run())
    assert [each.key for each in transitions if each.cause == "expire"] == ["old"]


def test_a_command_whose_effects_cannot_be_encoded_fails_alone(world, monkeypatch):
    """Otherwise it would end each leader in turn, because its origin sends it again."""

    def faulty(staged, arguments):
        staged.set(b"a", b"1", 1 << 70)

    monkeypatch.setitem(COMMANDS, b"FAULTY", Command("faulty", 1, "client", NO_KEYS, faulty))

    async def run():
        return await (await connect(roles(world)[1])).together(("INCR", "a"), ("FAULTY",), ("INCR", "a"))

    first, error, second = world.run(run())
    assert (first, "internal error" in error, second) == (1, True, 2)


def test_a_read_behind_a_write_in_a_pipeline_does_not_wait_for_a_script(world):
    _, origin, third = roles(world)

    async def run():
        script = await start_script(origin, "", 1)
        replies = await (await connect(third)).together(("SET", "a", 1), ("DBSIZE",), ("INCR", "a"))
        return replies, script.done(), await script

    assert world.run(run()) == (["OK", 1, 2], False, None)


def test_a_large_commit_publishes_before_a_command_that_has_seen_it_and_counts_all_its_keys(world):
    _, origin, third = roles(world)

    async def run():
        client, reader, subscriber = await connect(origin), await connect(third), await connect(third)
        await subscriber("SUBSCRIBE", "news")
        client.writer.write(said("EVAL", f"redis.call('publish', 'news', 'first') {COUNT_ALL}", len(KEYS), *KEYS))
        await until(lambda: store_of(third).line("k39"))
        await reader("PUBLISH", "news", "second")
        await client.heard()
        return [(await subscriber.heard())[2] for _ in range(2)]

    assert world.run(run()) == [b"first", b"second"]
    assert origin.context.metrics.served.cache_writes == len(KEYS)


def test_followers_apply_a_heavy_batch_without_waiting_for_the_next_message(world, monkeypatch):
    monkeypatch.setattr(writer, "HEAVY_STEPS", 500)
    leader, *followers = roles(world)

    async def delay_s(client, key):
        await client("SADD", key, *range(20))
        return (await timed(until(lambda: all(store_of(node).line(key) for node in followers))))[1]

    async def run():
        client = await connect(leader)
        return [await delay_s(client, key) for key in KEYS[:10]]

    assert max(world.run(run())) < 0.01


@pytest.mark.parametrize(
    ("batches", "newest", "ready", "is_due"),
    [(0, 50, 0, False), (0, 50, 1, True), (1, 1, 1, True), (1, 25, 5, False), (1, 25, 24, True), (2, 1, 50, False)],
)
def test_a_small_batch_waits_for_a_larger_one_before_it(batches, newest, ready, is_due):
    origin = Origin("node1", "boot", False, [None] * ready, batches=batches, newest_requests=newest)
    assert origin.is_due == is_due
