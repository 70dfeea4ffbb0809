"""Tests a node's web page in a browser: what it shows, and what its buttons do."""

import re
import urllib.request

import pytest
import redis
from playwright.sync_api import expect

from tests.browser.tools import LARGE, SCREENS, SCRIPT, give_role, press, reject
from tests.cluster.tools import ask, running_cluster
from tests.redis_clients.work import redis_ports
from tests.tls import Authority, environ_of

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_one_port_shows_the_whole_site_without_false_alarms(page):
    """node1 relays requests to the other groups. A node is not shown as unreachable before its first response."""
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
    expect(page.get_by_role("row", name=re.compile("^queue3"))).to_contain_text("connecting")
    is_held = False
    for socket, text in greetings:
        socket.send(text)
    expect(page.get_by_role("status").first).to_have_text("All 9 nodes answer, and every group has a leader.")

    for name in ("node3", "queue2", "cache1"):
        expect(page.get_by_role("rowheader", name=name)).to_be_visible()
    said = "".join(page.evaluate("[...said]"))
    assert re.findall("cannot be reached|unreachable|data unusable|[Nn]o leader", said) == []


@pytest.mark.parametrize("view", ["locks", "locks?show=graph", "queues?queue=jobs", "cache"])
def test_names_from_users_are_rendered_as_text(page, view):
    page.goto(f"/#/{view}")

    expect(page.get_by_role("heading", level=1)).to_be_visible()
    if view == "locks":
        expect(page.get_by_text(SCRIPT).first).to_be_visible()
    assert "taken" not in page.title()


@pytest.mark.nightly
def test_numbers_are_shown_as_they_were_written(page, site):
    """Parsing these values as JavaScript numbers would change them."""
    written = f"[ 1e400, -0, 1.0, 0.30000000000000004, {2**70} ]"
    body = f'{{"key": "number", "val": {written}}}'.encode()
    address = f"http://127.0.0.1:{site.port('cache1')}/cache/put"
    request = urllib.request.Request(address, body, {"Content-Type": "application/json"})
    urllib.request.urlopen(request, timeout=10).close()

    for key, shown in (("number", written), ("user:1", str(LARGE))):
        page.goto(f"/#/cache?key={key}")
        expect(page.locator("pre")).to_have_text(shown)
    page.goto("/#/queues?queue=jobs")
    expect(page.get_by_text(f'"number":{LARGE + 1}')).to_be_visible()


@pytest.mark.nightly
@pytest.mark.parametrize("view", ["constructor", "__proto__", "locks/x", "%E0%A4%A"])
def test_unknown_route_shows_the_cluster_view(page, view):
    page.goto(f"/#/{view}")

    expect(page.get_by_role("rowheader", name="node2")).to_be_visible()


def test_destructive_operation_needs_confirmation(page, site):
    """The example request for a purge may name a real queue."""
    ask(site.port("queue1"), "/queue/push", {"queue": "precious", "payload": 1})
    page.goto("/#/try?operation=queue.purge")
    field = page.get_by_role("textbox", name="queue The name of the queue")
    field.fill("precious")
    field.press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text('"queue": "precious"')
    assert ask(site.port("queue1"), "/queue/stats?queue=precious")[1]["ready"] > 0

    page.get_by_role("button", name="Send queue.purge").click()
    expect(page.get_by_role("heading", name=re.compile("^200"))).to_be_visible()


@pytest.mark.nightly
def test_edit_is_rejected_if_the_value_has_changed_in_the_meantime(page, site):
    ask(site.port("cache1"), "/cache/put", {"key": "user:2", "val": 1})
    page.goto("/#/cache?key=user:2")
    page.get_by_role("button", name="Edit").click()
    page.get_by_role("textbox", name="Value, as JSON").fill('"mine"')

    ask(site.port("cache2"), "/cache/put", {"key": "user:2", "val": "theirs"})
    page.get_by_role("button", name=re.compile("Write if")).click()

    expect(page.get_by_role("alert")).to_contain_text(
        re.compile("Another client has changed .* Nothing was written.")
    )
    page.get_by_role("button", name="Cancel").click()
    expect(page.locator("pre")).to_have_text('"theirs"')


@pytest.mark.nightly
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
    page.get_by_role("spinbutton", name="Expires in, seconds").fill("")
    page.get_by_role("textbox", name="Tags, one per line").fill("drinks\ncold")
    page.get_by_role("button", name=re.compile("Write if")).click()
    expect(page.get_by_role("definition").filter(has_text="cold")).to_be_visible()

    _, line = ask(cache, "/cache/line?key=tea")
    assert (line["tags"], line["expires_in_s"]) == (["drinks", "cold"], None)


@pytest.mark.nightly
@pytest.mark.parametrize("evictable", [True, False])
def test_edit_changes_neither_a_copy_nor_a_protected_value_into_the_other(page, site, evictable):
    cache, key = site.port("cache1"), f"evictable-{evictable}"
    ask(cache, "/cache/put", {"key": key, "val": "green", "ttl": 3000, "evictable": evictable})
    page.goto(f"/#/cache?key={key}")
    page.get_by_role("button", name="Edit").click()
    page.get_by_role("textbox", name="Value, as JSON").fill('"black"')
    page.get_by_role("button", name=re.compile("Write if")).click()
    expect(page.locator("pre")).to_have_text('"black"')

    assert ask(cache, f"/cache/line?key={key}")[1]["evictable"] == evictable


def test_collection_of_another_database_is_shown_but_cannot_be_edited(page, site):
    with redis.Redis("127.0.0.1", redis_ports(site)["cache1"], db=2) as client:
        client.rpush("é ".encode() + b"\xff", SCRIPT, *range(1499))
    page.goto("/#/cache?prefix=é")
    page.get_by_label("Redis database").select_option("2")
    page.get_by_role("row").filter(has_text="list").get_by_role("link", name=re.compile("db 2 ?é %FF")).click()

    expect(page.get_by_text("1,500 elements. Rows 1 to 50.")).to_be_visible()
    expect(page.get_by_role("table", name="Elements")).to_contain_text(SCRIPT)
    expect(page.get_by_role("button", name="Edit")).to_have_count(0)
    press(page, "Delete")
    expect(page.get_by_text("Nothing is cached in this database")).to_be_visible()


def test_dead_letters_show_their_reason_and_are_redriven_with_counts(page, site):
    """A queue with only dead letters opens on them, and stays there."""
    reject(site.port("queue1"), "only-dead", 3, "no such address")

    page.goto("/#/queues?contains=only-dead")
    page.get_by_role("link", name="only-dead").click()
    expect(page.get_by_role("cell", name=re.compile("no such address.* ago, with mailer-2"))).to_have_count(3)
    page.get_by_role("checkbox", name=re.compile(r"Choose \d")).first.check()
    press(page, "Send back the 1 chosen", "Send back")

    expect(page.get_by_text("1 message sent back. Dead letters left: 2.")).to_be_visible()
    press(page, "Send back all 2", "Send back")
    expect(page.get_by_text("2 messages sent back. Dead letters left: 0.")).to_be_visible()
    expect(page.get_by_role("link", name="Ready 3")).to_be_visible()
    expect(page.get_by_role("link", name="Dead letters 0")).to_have_attribute("aria-current", "page")


@pytest.mark.nightly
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
    press(page, "Resume queue")
    expect(page.get_by_role("button", name="Pause queue")).to_be_visible()


@pytest.mark.nightly
def test_invisible_and_bidirectional_characters_in_names_are_escaped(page, site):
    """U+202E reverses the following text, and names that differ only in whitespace are different locks."""
    for name in ("\u202epayments", "night  ly", "night\u200bly"):
        ask(site.port("node1"), "/lock/acquire", {"key": name, "client_id": "host-b", "ttl": 600})

    page.goto("/#/locks")
    for shown in (r"\u202epayments", r"night \u0020ly", r"night\u200bly"):
        expect(page.get_by_role("link", name=shown, exact=True)).to_be_visible()

    page.get_by_role("link", name=r"\u202epayments").click()
    page.get_by_role("button", name="Force release").click()
    expect(page.get_by_role("dialog")).to_contain_text(r"\u202epayments is taken from 1 owner. They are not notified")


@pytest.mark.nightly
@SCREENS
def test_release_button_releases_the_hold_of_only_one_owner(page, site, width):
    """A forced release would take a shared lock from all its holders."""
    lock, name = site.port("node1"), f"shared-{width}"
    for owner in ("mine", "theirs"):
        ask(lock, "/lock/acquire", {"key": name, "client_id": owner, "mode": "S"})
    page.goto(f"/#/locks?key={name}")

    page.get_by_role("row", name=re.compile("^mine")).get_by_role("button", name="Release").click()
    page.get_by_role("dialog").get_by_role("button", name="Release").click()

    expect(page.get_by_role("row", name=re.compile("^mine"))).to_be_hidden()
    assert [each["owner"] for each in ask(lock, f"/lock/status?key={name}")[1]["holders"]] == ["theirs"]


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


@pytest.mark.nightly
def test_value_shows_a_long_ttl_in_hours_and_can_be_deleted_by_key_or_by_tag(page, site):
    for key in ("cup:1", "cup:2", "cup:3"):
        ask(site.port("cache1"), "/cache/put", {"key": key, "val": 1, "ttl": 85_875, "tags": ["cups"]})
    page.goto("/#/cache?prefix=cup:")
    expect(page.get_by_role("row", name=re.compile("^cup:1"))).to_contain_text("23 h")
    page.goto("/#/cache?key=cup:1")
    press(page, "Delete")
    expect(page.get_by_text("Deleted.")).to_be_visible()

    page.goto("/#/cache?key=cup:2")
    press(page, "Invalidate cups")
    expect(page.get_by_text("2 values deleted.")).to_be_visible()


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("role", "offered"),
    [
        ("reader", set()),
        ("client", {"Send a message", "Pause queue", "Cancel the chosen"}),
        ("admin", {"Send a message", "Pause queue", "Cancel the chosen", "Delete queue", "Purge ready"}),
    ],
)
def test_page_offers_only_the_actions_that_the_role_allows(page, role, offered):
    give_role(page, role)
    page.goto("/#/queues?queue=jobs")
    expect(page.get_by_role("cell", name=re.compile("number")).first).to_be_visible()

    found = set(page.locator("section.details").get_by_role("button").all_inner_texts())
    assert found - {"Close", "Next page", "▸"} == offered


@pytest.mark.nightly
def test_snippets_use_https_if_the_nodes_have_tls(page, browser, tmp_path):
    page.goto("/#/try")
    expect(page.get_by_text(re.compile(r"http://\S+/lock/acquire"))).to_be_visible()

    environ = environ_of(Authority(tmp_path / "certs").issue("127.0.0.1", "localhost"))
    with running_cluster(tmp_path / "home", environ) as cluster, browser.new_context(ignore_https_errors=True) as tls:
        secure = tls.new_page()
        secure.goto(f"https://127.0.0.1:{cluster.port('node1')}/#/try")

        expect(secure.get_by_text(re.compile(r"https://\S+/lock/acquire"))).to_be_visible()
