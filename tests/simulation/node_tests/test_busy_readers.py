"""Tests when a simulated node shares every line, and what its clients see."""

import asyncio

import aiohttp
import pytest

from tests.simulation.fixtures.cache_world import cache_group
from tests.simulation.fixtures.http_requests import ask
from tests.simulation.fixtures.redis_world import connect

pytestmark = pytest.mark.long

READS_MIN = 8


@pytest.fixture
def group():
    with cache_group(sharing_reads_min=READS_MIN) as group:
        yield group


def read_much(group, node="n2"):
    group.redis(node, *[("GET", "missing")] * (2 * READS_MIN))
    group.world.sleep(0.1)


def test_sharer_answers_first_reads_without_a_message(group):
    group.put_all("abcde")
    group.redis("n1", ("HSET", "h", "field", "value"))
    read_much(group)
    group.world.isolate("n2")

    one = group.post("n2", "/cache/get", key="a")
    several = group.post("n2", "/cache/mget", keys=["b", "x"])["items"]
    replies = group.redis("n2", ("GET", "c"), ("GET", "x"), ("MGET", "d", "x"), ("HGET", "h", "field"), ("TTL", "x"))

    assert (one["state"], one["source"]) == ("S", "local")
    assert [(each["hit"], each["state"]) for each in several] == [(True, "S"), (False, "I")]
    assert replies == [b"1", None, [b"1", None], b"value", -2]


def test_responses_listing_and_metrics_agree(group):
    group.put_all(["old"])
    assert group.post("n1", "/cache/get", key="old")["state"] == "M"
    read_much(group)
    group.put_all(["new"])
    group.post("n1", "/cache/put", key="unread", val=1, keep_copy=False)

    listed = group.get("n2", "/cache/lines")

    assert listed["sharers"] == ["n2"]
    assert ["".join(row["states"].values()) for row in listed["lines"]] == ["SSI", "SSI", "III"]
    for node, before, is_sharing in (("n1", "M", 0), ("n2", "I", 1)):
        metrics = dict(row.rsplit(" ", 1) for row in group.get(node, "/metrics").splitlines())
        names = ("cache_sharing", 'cache_lines{state="S"}', f'cache_transitions_total{{from="{before}",to="S"}}')
        assert [float(metrics[name]) for name in names] == [is_sharing, 2, 2]
        assert [group.post(node, "/cache/get", key=key)["state"] for key in ("old", "new")] == ["S", "S"]
    assert group.post("n2", "/cache/get", key="unread")["state"] == "E"


#: What happens ten times per second, and whether n2 keeps sharing.
LOADS = {
    "first reads": (lambda group: group.redis("n2", ("GET", "missing")), True),
    "hits only": (lambda group: group.redis("n2", ("GET", "a")), False),
    "mostly writes": (lambda group: (group.redis("n2", ("GET", "x")), group.put_all(map(str, range(100)))), False),
    "cut off": (lambda group: group.world.isolate("n2"), False),
}


@pytest.mark.parametrize(("step", "stays"), LOADS.values(), ids=LOADS)
def test_node_shares_while_that_saves_reads(group, step, stays):
    group.put_all("a")
    read_much(group)
    entered = group.store.sharers.last_entered

    for _ in range(26):
        step(group)
        group.world.sleep(0.1)
    group.put_all("b")

    assert group.store.sharers.last_entered == entered > 0
    assert [group.get("n1", f"/cache/line?key={key}")["states"]["n2"] for key in "ab"] == ["S", "S" if stays else "I"]


@pytest.mark.parametrize(
    "setting",
    [{"sharing_reads_min": 0}, {"sharing_reads_min": 200}, {"lines_max": 5}, {"lines_bytes_max": 1024}],
    ids=str,
)
def test_settings_keep_a_node_from_sharing(setting):
    with cache_group(**{"sharing_reads_min": READS_MIN, **setting}) as group:
        group.put_all("abcdefgh")
        read_much(group)

        assert group.post("n2", "/cache/get", key="a")["source"] == "fill"


def test_watch_event_waits_until_no_sharer_reports_the_key_as_missing(group):
    world = group.world
    read_much(group)

    async def has_lease_at_event():
        async with aiohttp.request("GET", world.url("n1") + "/cache/watch?key=new") as watch:
            await watch.content.readuntil(b"event: ready")
            world.isolate("n2")
            writing = asyncio.create_task(ask(world.url("n1") + "/cache/put", {"key": "new", "val": 1}))
            await watch.content.readuntil(b"event: write")
            has_lease = world.nodes["n2"].context.nodes["cache"].may_serve_locally()
            await writing
            return has_lease

    assert not world.run(has_lease_at_event())


def test_pipeline_of_first_reads_needs_few_fills():
    keys = [str(number) for number in range(150)]
    with cache_group() as group:
        group.put_all(keys)
        index = group.replica().applied_index()

        async def read():
            return await (await connect(group.world.nodes["n2"])).together(*[("GET", key) for key in keys])

        assert group.world.run(read()) == [b"1"] * len(keys)
        assert group.replica().applied_index() - index < 30
