"""Tests a node's web page in a browser: live updates, safety and accessibility."""

import os
import re
import signal
import time
import urllib.request
from dataclasses import replace

import pytest
from playwright.sync_api import Page, expect

from mufakat_server.services.launcher.local import SERVE_COMMAND
from mufakat_server.services.launcher.nodes import kill_nodes, start_nodes, stop_nodes
from mufakat_server.services.version import VERSION
from tests.browser.conftest import accessibility_violations
from tests.cluster.tools import Cluster, ask, wait_raised

#: These tests start their own nodes.
pytestmark = [pytest.mark.cluster, pytest.mark.long]

VIEWS = ("cluster", "locks", "locks?show=graph", "queues?queue=jobs", "cache?key=user:1")
#: A name that would run a script if the page treated it as HTML.
SCRIPT = "<img src=x onerror=\"document.title='taken'\">"
#: An integer that a JavaScript number cannot represent exactly.
LARGE = 2**63 - 25


@pytest.fixture(scope="module", autouse=True)
def used(site: Cluster) -> None:
    """Creates data for every view, through a node of each group."""
    lock, queue, cache = (site.port(node) for node in ("node1", "queue1", "cache1"))
    ask(lock, "/lock/acquire", {"key": SCRIPT, "client_id": SCRIPT})
    ask(lock, "/lock/acquire", {"key": "nightly", "client_id": "host-a", "ttl": 600})
    for number in range(3):
        ask(queue, "/queue/push", {"queue": "jobs", "payload": {"number": LARGE + number, "text": SCRIPT}})
    ask(cache, "/cache/put", {"key": "user:1", "val": LARGE})


def press(page: Page, name: str, yes: str | None = None) -> None:
    """Clicks a button and confirms its dialog."""
    page.get_by_role("button", name=name).click()
    page.get_by_role("dialog").get_by_role("button", name=yes or name).click()


def test_one_port_shows_the_whole_site(page):
    """node1 hosts only the lock group and relays the page's requests to the other groups."""
    page.goto("/")

    expect(page.get_by_role("status").first).to_have_text("All 9 nodes answer, and every group has a leader.")
    for name in ("node3", "queue2", "cache1"):
        expect(page.get_by_role("rowheader", name=name)).to_be_visible()


def test_no_node_is_shown_as_unreachable_before_its_first_response(page):
    """A page that has just opened must not show false alarms."""
    page.add_init_script("""
        window.said = new Set();
        new MutationObserver(() => said.add(document.body?.innerText ?? "")).observe(
            document, {childList: true, subtree: true, characterData: true});
    """)
    greetings, is_held = [], True

    def connect(socket):
        server = socket.connect_to_server()
        server.on_message(lambda text: greetings.append((socket, text)) if is_held else socket.send(text))

    page.route_web_socket(re.compile("node=queue3$"), connect)
    page.goto("/")
    # Match the node's own row, and not the row of an election that it won.
    expect(page.get_by_role("row", name=re.compile("^queue3"))).to_contain_text("being asked")
    is_held = False
    for socket, text in greetings:
        socket.send(text)
    expect(page.get_by_role("status").first).to_have_text("All 9 nodes answer, and every group has a leader.")

    said = "".join(page.evaluate("[...said]"))
    assert re.findall("cannot be reached|not reached|takes no part|obody leads", said) == []


def test_footer_lists_the_node_versions_if_they_differ(page, site):
    """Versions differ during a rolling upgrade."""
    page.goto("/")
    footer = page.get_by_role("contentinfo")
    expect(footer).to_contain_text(f"Shown by node1, version {VERSION} · ")

    other = replace(site.surroundings, serve_command=("/usr/bin/env", "MUFAKAT_VERSION=7.1", *SERVE_COMMAND))
    stop_nodes(other, ["cache3"])
    start_nodes(other, ["cache3"])

    expect(footer).to_contain_text("; 7.1 on cache3 · ")
    stop_nodes(site.surroundings, ["cache3"])
    start_nodes(site.surroundings, ["cache3"])


def test_dead_leader_is_shown_within_two_seconds(page, site):
    """The page also shows the new leader."""
    page.goto("/")
    leader = site.leader("queue")
    row = page.get_by_role("row", name=re.compile(f"^{leader}"))
    expect(row).to_contain_text("leader")

    killed = time.monotonic()
    kill_nodes(site.surroundings, (leader,))
    killed = (killed + time.monotonic()) / 2
    expect(row).to_contain_text("not reached", timeout=2_000)
    seen = time.monotonic() - killed

    expect(page.get_by_role("status").first).to_contain_text(f"{leader} cannot be reached.")
    expect(page.locator("section", has=page.get_by_role("heading", name="Queues"))).to_contain_text("leads in term")
    start_nodes(site.surroundings, (leader,))
    assert seen < 2.0


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_the_page_outlives_the_node_that_served_it(page, site, fault):
    """A frozen process closes no connections, like a host that has lost power."""
    with page.expect_response("**/openapi.json") as described:
        page.goto("/")
    described.value.finished()
    expect(page.get_by_role("rowheader", name="node2")).to_be_visible()
    process = site.backend.processes()["node1"].pid
    assert process is not None

    os.kill(process, fault)

    expect(page.get_by_role("row", name=re.compile("^node1"))).to_contain_text("not reached", timeout=10_000)
    expect(page.get_by_role("row", name=re.compile("^queue3"))).to_contain_text(re.compile("follower|leader"))
    page.get_by_role("link", name="Try it").click()
    page.get_by_role("link", name="node.health").click()
    page.get_by_role("button", name="Send").click()
    expect(page.get_by_role("heading", name=re.compile("^200"))).to_be_visible()
    page.get_by_role("link", name="Cluster").click()
    if fault is signal.SIGSTOP:
        os.kill(process, signal.SIGCONT)
    else:
        start_nodes(site.surroundings, ("node1",))
    expect(page.get_by_role("row", name=re.compile("^node1"))).to_contain_text(re.compile("follower|leader"))


@pytest.mark.parametrize("view", ["locks", "locks?show=graph", "queues?queue=jobs", "cache"])
def test_names_from_users_are_rendered_as_text(page, view):
    page.goto(f"/#/{view}")

    expect(page.get_by_role("heading", level=1)).to_be_visible()
    if view == "locks":
        expect(page.get_by_text(SCRIPT).first).to_be_visible()
    assert "taken" not in page.title()


@pytest.mark.parametrize("written", ["1e400", "-0", "1.0", "0.30000000000000004", str(2**70)])
def test_a_number_is_shown_as_it_was_written(page, site, written):
    """Parsing these values as JavaScript numbers would change them."""
    body = b'{"key": "number", "val": [%b]}' % written.encode()
    address = f"http://127.0.0.1:{site.port('cache1')}/cache/put"
    request = urllib.request.Request(address, body, {"Content-Type": "application/json"})
    urllib.request.urlopen(request, timeout=10).close()

    page.goto("/#/cache?key=number")

    expect(page.locator("pre")).to_have_text(f"[ {written} ]")


@pytest.mark.parametrize("view", ["constructor", "__proto__", "locks/x", "%E0%A4%A"])
def test_unknown_route_shows_the_cluster_view(page, view):
    page.goto(f"/#/{view}")

    expect(page.get_by_role("rowheader", name="node2")).to_be_visible()


def test_every_operation_can_be_tried(page):
    """This includes node operations, which belong to no group."""
    page.goto("/#/try?operation=node.health")
    page.get_by_role("button", name="Send").click()

    expect(page.get_by_role("heading", name=re.compile("^200"))).to_be_visible()


def test_destructive_operation_needs_confirmation(page, site):
    """The example request for a purge may name a real queue."""
    ask(site.port("queue1"), "/queue/push", {"queue": "precious", "payload": 1})
    page.goto("/#/try?operation=queue.purge")
    page.get_by_role("textbox", name="queue").fill("precious")
    page.get_by_role("textbox", name="queue").press("Enter")
    page.get_by_role("button", name="Send", exact=True).click()
    expect(page.get_by_role("dialog")).to_contain_text('"queue": "precious"')
    assert ask(site.port("queue1"), "/queue/stats?queue=precious")[1]["ready"] > 0

    page.get_by_role("button", name="Send queue.purge").click()
    expect(page.get_by_role("heading", name=re.compile("^200"))).to_be_visible()


def test_try_view_links_to_another_node_if_the_api_description_is_unavailable(page):
    """The node that served the page may die before the page has loaded `/openapi.json`."""
    page.route("**/openapi.json", lambda route: route.abort())
    page.goto("/#/try?operation=node.health")
    expect(page.get_by_role("link", name="page of another node")).to_have_attribute("href", re.compile("/#/try"))

    page.unroute("**/openapi.json")
    expect(page.get_by_role("button", name="Send")).to_be_visible()


def test_large_integers_keep_their_precision(page):
    page.goto("/#/queues?queue=jobs")
    expect(page.get_by_text(f'"number":{LARGE + 1}')).to_be_visible()

    page.goto("/#/cache?key=user:1")
    expect(page.locator("pre")).to_have_text(str(LARGE))


def test_edit_is_rejected_if_the_value_has_changed_in_the_meantime(page, site):
    page.goto("/#/cache?key=user:1")
    page.get_by_role("button", name="Edit").click()
    page.get_by_role("textbox", name="Value, as JSON").fill('"mine"')

    ask(site.port("cache2"), "/cache/put", {"key": "user:1", "val": "theirs"})
    expect(page.get_by_text("Somebody else has changed it meanwhile")).to_be_visible()
    page.get_by_role("button", name=re.compile("Write if")).click()

    expect(page.get_by_text("Nothing was written.")).to_be_visible()
    page.get_by_role("button", name="Cancel").click()
    expect(page.locator("pre")).to_have_text('"theirs"')


def test_edited_value_keeps_its_ttl_and_its_tags(page, site):
    """Otherwise the value would never expire, and `invalidate` would miss it."""
    cache = site.port("cache1")
    ask(cache, "/cache/put", {"key": "tea", "val": "green", "ttl": 3000, "tags": ["drinks", "hot, sweet"]})
    page.goto("/#/cache?key=tea")
    page.get_by_role("button", name="Edit").click()
    page.get_by_role("textbox", name="Value, as JSON").fill('"black"')
    page.get_by_role("button", name=re.compile("Write if")).click()
    expect(page.locator("pre")).to_have_text('"black"')

    _, line = ask(cache, "/cache/line?key=tea")
    assert line["tags"] == ["drinks", "hot, sweet"]
    assert 2900 < line["expires_in_s"] < 3000

    page.get_by_role("button", name="Edit").click()
    page.get_by_role("spinbutton", name="Ends in, seconds").fill("")
    page.get_by_role("textbox", name="Tags, one a line").fill("drinks\ncold")
    page.get_by_role("button", name=re.compile("Write if")).click()
    expect(page.get_by_role("definition").filter(has_text="cold")).to_be_visible()

    _, line = ask(cache, "/cache/line?key=tea")
    assert (line["tags"], line["expires_in_s"]) == (["drinks", "cold"], None)


@pytest.mark.parametrize(("scheme", "width"), [("light", 1280), ("dark", 390)])
@pytest.mark.parametrize("view", [*VIEWS, "locks?key=nightly", "locks?show=graph&key=nightly", "charts", "try"])
def test_views_have_no_accessibility_violations(page, view, scheme, width):
    page.emulate_media(color_scheme=scheme, reduced_motion="reduce")
    page.set_viewport_size({"width": width, "height": 800})
    page.goto(f"/#/{view}")
    expect(page.locator("main section:visible").first).to_be_visible()
    page.wait_for_load_state("networkidle")

    assert accessibility_violations(page) == {}


def test_message_in_flight_shows_its_consumer(page, site):
    queue = site.port("queue1")
    wait_raised(queue)
    ask(queue, "/queue/push", {"queue": "parcels", "payload": "hello"})
    ask(queue, "/queue/deq", {"queue": "parcels", "consumer": "<i>worker-3"})

    page.goto("/#/queues?queue=parcels&state=in_flight")

    expect(page.get_by_role("cell", name="<i>worker-3 via queue1")).to_be_visible()


def test_dead_letters_show_their_reason_and_are_redriven_with_counts(page, site):
    queue = site.port("queue1")
    wait_raised(queue)
    for _ in range(3):
        ask(queue, "/queue/push", {"queue": "letters", "payload": "hello"})
        _, message = ask(queue, "/queue/deq", {"queue": "letters", "consumer": "mailer-2"})
        ask(queue, "/queue/reject", {"msg_id": message["msg_id"], "reason": "no such address"})

    page.goto("/#/queues?queue=letters&state=dead")
    expect(page.get_by_role("cell", name=re.compile("no such address.* ago, with mailer-2"))).to_have_count(3)
    page.get_by_role("checkbox", name=re.compile(r"Choose \d")).first.check()
    page.get_by_role("button", name="Send back the 1 chosen").click()
    page.get_by_role("button", name="Send back", exact=True).click()

    expect(page.get_by_text("1 message sent back. Dead letters: 3 before, 2 now.")).to_be_visible()
    page.get_by_role("button", name="Send back all 2").click()
    page.get_by_role("button", name="Send back", exact=True).click()
    expect(page.get_by_text("2 messages sent back. Dead letters: 2 before, 0 now.")).to_be_visible()


def test_pausing_a_queue_needs_confirmation_but_freezing_the_page_does_not(page, site):
    """A user who only wants to freeze the page must not stop the consumers by accident."""
    queue = site.port("queue1")
    ask(queue, "/queue/push", {"queue": "orders", "payload": 1})
    page.goto("/#/queues?queue=orders")

    page.get_by_role("button", name="Pause queue").click()
    page.get_by_role("button", name="Cancel", exact=True).click()
    page.get_by_role("button", name="Freeze page").click()
    page.get_by_role("button", name="Freeze page", pressed=True).click()
    assert not ask(queue, "/queue/stats?queue=orders")[1]["settings"]["paused"]

    press(page, "Pause queue")
    page.get_by_role("button", name="Resume queue").click()
    expect(page.get_by_role("button", name="Pause queue")).to_be_visible()


def test_invisible_and_bidirectional_characters_in_names_are_escaped(page, site):
    """U+202E reverses the following text, and names that differ only in whitespace are different locks."""
    for name in ("\u202epayments", "night  ly", "night\u200bly"):
        ask(site.port("node1"), "/lock/acquire", {"key": name, "client_id": "host-b", "ttl": 600})

    page.goto("/#/locks")
    for shown in (r"\u202epayments", r"night \u0020ly", r"night\u200bly"):
        expect(page.get_by_role("link", name=shown, exact=True)).to_be_visible()

    page.get_by_role("link", name=r"\u202epayments").click()
    page.get_by_role("button", name="Force release").click()
    expect(page.get_by_role("dialog")).to_contain_text(r"\u202epayments is taken from 1 owner. They are not told")


@pytest.mark.parametrize("width", [1280, 390])
def test_release_button_releases_the_hold_of_only_one_owner(page, site, width):
    """A forced release would take a shared lock from all its holders."""
    lock, name = site.port("node1"), f"shared-{width}"
    for owner in ("mine", "theirs"):
        ask(lock, "/lock/acquire", {"key": name, "client_id": owner, "mode": "S"})
    page.set_viewport_size({"width": width, "height": 800})
    page.goto(f"/#/locks?key={name}")

    page.get_by_role("row", name=re.compile("^mine")).get_by_role("button", name="Release").click()
    page.get_by_role("dialog").get_by_role("button", name="Release").click()

    expect(page.get_by_role("row", name=re.compile("^mine"))).to_be_hidden()
    assert [each["owner"] for each in ask(lock, f"/lock/status?key={name}")[1]["holders"]] == ["theirs"]


@pytest.mark.parametrize("width", [1280, 390])
def test_details_of_a_row_far_down_are_visible_and_have_a_shareable_url(page, site, width):
    """The details get the focus. Closing them returns the focus to the row."""
    for number in range(40):
        ask(site.port("node1"), "/lock/acquire", {"key": f"far-{number:02}", "client_id": "host-c", "ttl": 600})
    page.set_viewport_size({"width": width, "height": 700})
    page.goto("/#/locks?prefix=far-")
    row = page.get_by_role("link", name="far-39")
    heading = page.get_by_role("heading", name="far-39")

    row.click()
    expect(heading).to_be_focused()
    expect(heading).to_be_in_viewport()
    if width == 1280:
        expect(row).to_be_in_viewport()

    with page.context.new_page() as other:
        other.goto(page.url)
        expect(other.get_by_role("heading", name="far-39")).to_be_visible()
    page.get_by_role("button", name="Close").click()
    expect(row).to_be_focused()
    expect(row).to_be_in_viewport()


@pytest.mark.parametrize("view", [*VIEWS, "queues", "cache", "charts", "try"])
def test_views_fit_a_phone_screen(page, view):
    """The page does not scroll sideways, the whole menu is visible, and names have enough space."""
    page.set_viewport_size({"width": 390, "height": 800})
    page.goto(f"/#/{view}")
    expect(page.locator("main section:visible").first).to_be_visible()
    page.wait_for_load_state("networkidle")

    assert page.evaluate("document.documentElement.scrollWidth") == 390
    expect(page.get_by_role("link", name="Try it")).to_be_in_viewport(ratio=1)
    for name in page.locator("td:visible, th:visible").filter(has=page.locator(".name")).all():
        assert name.bounding_box()["width"] > 100
    for nodes in page.locator("table.nodes").all():
        assert nodes.bounding_box()["width"] < 390


def test_long_duration_is_shown_in_hours(page, site):
    ask(site.port("cache1"), "/cache/put", {"key": "daily", "val": 1, "ttl": 85_875})

    page.goto("/#/cache?prefix=daily")

    expect(page.get_by_role("row", name=re.compile("^daily"))).to_contain_text("23 h")


def test_queue_can_be_sent_a_message_purged_and_deleted(page, site):
    page.goto("/#/queues?queue=trial")
    press(page, "Send a message", "Send")
    expect(page.get_by_role("cell", name='"test"')).to_be_visible()

    press(page, "Purge ready")
    expect(page.get_by_text("1 message dropped.")).to_be_visible()

    press(page, "Delete queue")
    expect(page.get_by_role("heading", name="trial")).to_be_hidden()
    _, listed = ask(site.port("queue1"), "/queue/list?prefix=trial")
    assert listed["queues"] == []


def test_value_can_be_deleted_by_key_or_by_tag(page, site):
    for key in ("cup:1", "cup:2", "cup:3"):
        ask(site.port("cache1"), "/cache/put", {"key": key, "val": 1, "tags": ["cups"]})
    page.goto("/#/cache?key=cup:1")
    press(page, "Delete")
    expect(page.get_by_text("Deleted.")).to_be_visible()

    page.goto("/#/cache?key=cup:2")
    press(page, "Invalidate cups")
    expect(page.get_by_text("2 values deleted.")).to_be_visible()


@pytest.mark.parametrize(
    ("role", "offered"),
    [
        ("reader", set()),
        ("client", {"Send a message", "Pause queue", "Cancel the chosen"}),
        ("admin", {"Send a message", "Pause queue", "Cancel the chosen", "Delete queue", "Purge ready"}),
    ],
)
def test_page_offers_only_the_actions_that_the_role_allows(page, role, offered):
    def connect(socket):
        server = socket.connect_to_server()
        server.on_message(lambda text: socket.send(text.replace('"role":null', f'"role":"{role}"')))

    page.route_web_socket("**/stream*", connect)
    page.goto("/#/queues?queue=jobs")
    expect(page.get_by_role("cell", name=re.compile("number")).first).to_be_visible()

    found = set(page.locator("section.details").get_by_role("button").all_inner_texts())
    assert found - {"Close", "Next page"} == offered
