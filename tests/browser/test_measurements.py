"""Tests that the charts show all writes, and that viewing a key does not change what the cache measures."""

import re

import pytest
import redis
from playwright.sync_api import expect

from tests.browser.tools import replace_responses
from tests.cluster.tools import ask, running_cluster, wait_raised, wait_until
from tests.redis_clients.work import redis_ports

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]


@pytest.fixture(scope="module")
def quiet(tmp_path_factory):
    """A cluster that no other test reads or writes."""
    with running_cluster(tmp_path_factory.mktemp("quiet")) as cluster:
        wait_raised(cluster.port("node1"))
        yield cluster


@pytest.fixture
def client(quiet):
    with redis.Redis("127.0.0.1", redis_ports(quiet)["node1"]) as client:
        yield client


def test_latency_chart_shows_redis_writes_and_its_legend_shows_the_dashes(page, quiet, client):
    page.goto(f"http://127.0.0.1:{quiet.port('node1')}/#/charts")
    chart = page.get_by_role("region", name="Cache").get_by_role("figure").filter(has_text="Write latency")
    caption = chart.locator("figcaption")
    expect(caption).to_contain_text("node1 nothing")

    wait_until(
        lambda: client.set("written", 1) and re.search(r"node1 \d", caption.text_content()), timeout_seconds=30
    )

    dashes = chart.locator(".u-marker path").evaluate_all(
        "all => all.map((each) => getComputedStyle(each).strokeDasharray)"
    )
    assert ["none", "7px, 4px", "2px, 3px"] == dashes


def test_viewing_a_key_is_no_hit_no_miss_and_no_use(page, quiet, client):
    """`tests/services/cache/test_editing.py` shows that the two operations are no use for eviction."""

    def counts() -> list:
        return [client.info("stats")[name] for name in ("keyspace_hits", "keyspace_misses")]

    port = quiet.port("node1")
    ask(port, "/cache/put", {"key": "plain", "val": "text"})
    client.rpush("listed", "element")
    before, operations = counts(), set()
    replace_responses(page, lambda node, operation, body: operations.add(operation))

    for key, shown in (("plain", '"text"'), ("listed", "element"), ("missing", "absent")):
        page.goto(f"http://127.0.0.1:{port}/#/cache?key={key}")
        expect(page.locator(".details").get_by_text(shown, exact=True)).to_be_visible()

    assert before == counts()
    on_keys = {each for each in operations if each.startswith("cache.")} - {"cache.lines", "cache.watch"}
    assert {"cache.line", "cache.elements"} == on_keys
    page.get_by_role("button", name="Read at node1").click()
    expect(page.locator(".details")).to_contain_text("node1: there is no such key.")
    assert [before[0], before[1] + 1] == counts()
