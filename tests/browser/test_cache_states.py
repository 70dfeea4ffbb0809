"""Tests that the cache view explains the MESI states and the sharers, and marks the states of a dead node."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

import pytest
from playwright.sync_api import expect

from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes
from tests.browser.tools import check_on_all_screens, error_of, replace_responses
from tests.cluster.tools import ask, running_cluster, wait_raised

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.mark.nightly
def test_states_are_explained_and_the_copy_of_a_dead_node_is_marked(page, site):
    ask(site.port("cache3"), "/cache/put", {"key": "orphan", "val": 1})
    page.goto("/#/cache?prefix=orphan")
    legend = page.get_by_role("list", name="Legend").get_by_role("listitem")
    states = page.locator("table.grid .mesi")
    expect(states).to_have_text(["I", "I", "M"])
    texts = ["M modified: this node wrote", "E exclusive: this node read", "S shared: several", "I invalid: a read"]
    expect(legend).to_contain_text(texts)

    kill_nodes(site.surroundings, ("cache3",))
    try:
        expect(states.last).to_have_accessible_name("M: the node is unreachable, but still listed as a holder")
        expect(states.last).to_have_css("text-decoration-line", "line-through")
        expect(legend.last).to_contain_text("the node is unreachable")
        check_on_all_screens(page)
    finally:
        site.start("cache3")
        ask(site.port("cache1"), "/cache/delete", {"key": "orphan"})


@contextmanager
def busy(site, *nodes):
    """Keeps reading a missing key at these nodes, which makes them sharers."""
    stop, ports = Event(), [site.port(node) for node in nodes] * 4

    def read(port):
        while not stop.wait(0.01):
            ask(port, "/cache/get", {"key": "missing"})

    with ThreadPoolExecutor(len(ports)) as pool:
        readers = pool.map(read, ports)
        try:
            yield
        finally:
            stop.set()
        list(readers)


@pytest.mark.nightly
def test_sharers_and_their_states_are_shown(page, tmp_path):
    failing = {}
    replace_responses(page, lambda node, operation, body: failing.get(operation))
    states, note = page.locator("table.grid .mesi"), page.get_by_role("note")
    # A loaded host may not reach the default rate.
    with running_cluster(tmp_path, {"MUFAKAT_CACHE_SHARING_READS_MIN": "20"}) as cluster:
        port = cluster.port("node3")
        wait_raised(port)
        ask(port, "/cache/put", {"key": "k", "val": 1})
        page.goto(f"http://127.0.0.1:{port}/#/cache")
        expect(states).to_have_text(["I", "I", "M"])
        expect(note).to_have_count(0)

        with busy(cluster, "node1", "node2"):
            expect(note).to_contain_text("node1, node2 share every line: a node with many reads")
            expect(states).to_have_text(["S", "S", "S"])
            check_on_all_screens(page)

            # Without reloads, only the events `write` and `fill` can change the row.
            failing["cache.lines"] = error_of("no_such_route")
            expect(page.get_by_role("alert").first).to_be_visible()
            ask(cluster.port("node1"), "/cache/put", {"key": "k", "val": 2})
            expect(states).to_have_text(["S", "S", "I"])
            failing.clear()

        expect(note).to_have_count(0)
        assert states.all_inner_texts() == [*ask(port, "/cache/line?key=k")[1]["states"].values()] == ["S", "S", "I"]
        page.goto(f"http://127.0.0.1:{port}/#/log?group=cache")
        expect(page.get_by_text("cache.stop_sharing node1").first).to_be_visible()
