"""Tests that every action of the page sends what it described, once, and affects nothing else.

The test knows no dialog. It reads their ids from the source, and finds their buttons by following the page's links.
If it cannot reach a new one, add the data that the button needs to `world.py`.
"""

import json
import random
import re
import socket
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from playwright.sync_api import Browser

from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.protocols.http.pages import FOLDER
from tests.browser.dialogs.tab import Found, Tab, view_of
from tests.browser.dialogs.world import World, violations
from tests.cluster.tools import running_cluster, wait_raised

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SOURCES = {path.relative_to(FOLDER / "page").as_posix(): path.read_text() for path in (FOLDER / "page").rglob("*.js")}
#: The operations that the page may send without an action.
READS = set(re.findall(r'"(\w+\.\w+)",', SOURCES["connection/reads.js"].partition("]);")[0]))
#: The actions that may skip the question, because they change no existing data.
DIRECT = {"heal-all", "heal-group", "read-at-node", "send-write", "try-harmless"}
#: The page repeats a request at another node after these, with the same idempotency key. 0 is a lost connection.
RETRIED = (0, 503, 504)
NOT_LEADING = ("follower", "candidate")
#: A node is added before one is removed, so the cluster keeps its voters. Partitions cause elections, and come last.
VIEW_ORDER = ("locks", "cache", "queues", "try", "admin", "cluster", "log")


def ids_in_source() -> list[str]:
    uses = [use for text in SOURCES.values() for use in re.findall(r"\$\{Action\}(?: id=\"([a-z-]+)\")?", text)]
    assert all(uses), "the first attribute of each Action must be a literal id"
    return uses


def test_each_action_has_its_own_id_and_nothing_else_can_send_a_change():
    def files_with(pattern: str) -> set[str]:
        return {name for name, text in SOURCES.items() if re.search(pattern, text)}

    assert [] == [name for name, count in Counter(ids_in_source()).items() if count > 1]
    assert set() == files_with(r"\bAction as\b|[(=,] ?Action\b(?!`)")
    assert {"connection/reads.js", "shared/action.js"} == files_with("takeChangePermit")
    assert {"shared/action.js"} == files_with("<dialog")
    assert {"connection/stream.js"} == files_with("new WebSocket|XMLHttpRequest|sendBeacon")
    assert {'"status", { headers }', '"openapi.json", { signal }'} == set(
        re.findall(r"\bfetch\((.*?)\)", "".join(SOURCES.values()))
    )


def test_page_lists_no_write_as_a_read():
    operations = [OPERATIONS.by_name[name] for name in READS]

    assert "lock.status" in READS
    assert [] == [each.name for each in operations if each.at.method == "POST" and each.right != "reader"]


def test_change_outside_an_action_is_not_sent(page):
    page.goto("/")
    said = page.evaluate("""async () => {
        const { Stream } = await import("./web/page/connection/stream.js");
        const { takeChangePermit } = await import("./web/page/connection/reads.js");
        const stream = new Stream(`ws://${location.host}/stream`);
        await stream.greeting;
        const body = { key: "unused", client_id: "nobody" };
        const attempts = [
            () => stream.ask("lock.release", body), () => stream.follow("lock.release", body), takeChangePermit];
        return Promise.all(attempts.map((attempt) => Promise.resolve().then(attempt).catch(String)));
    }""")

    assert all("`Action`" in str(each) for each in said), said


@pytest.fixture
def stage(browser: Browser, tmp_path) -> Iterator[tuple[World, Tab, dict[str, str]]]:
    """Yields a cluster of its own, a page, and the values for the fields that cannot be guessed."""
    with ExitStack() as stack:
        cluster = stack.enter_context(running_cluster(tmp_path, {"MUFAKAT_ALLOW_PARTITIONS": "true"}))
        wait_raised(cluster.port("node1"))
        world = World(cluster, stack)
        for view in ("locks", "queues", "cache", "cluster"):
            world.reset(view)
        unused = stack.enter_context(socket.socket())
        unused.bind(("127.0.0.1", 0))
        page = stack.enter_context(browser.new_context(reduced_motion="reduce")).new_page()
        errors: list[str] = []
        page.on("pageerror", lambda error: errors.append(str(error)))
        values = {"Node id": "node9", "Address": f"127.0.0.1:{unused.getsockname()[1]}"}
        yield world, Tab(page, cluster.port("node1")), values
    assert [] == errors


@pytest.mark.nightly
@pytest.mark.parametrize("is_disturbed", [True, False], ids=["disturbed", "undisturbed"])
def test_every_action_is_sent_once_and_affects_only_what_it_named(stage, is_disturbed):
    """Without other clients, each action must also succeed. A page that refuses everything would otherwise pass."""
    world, tab, values = stage
    ids = set(ids_in_source())
    actions = tab.crawl(ids)
    assert ids == {action.id for action in actions}, "the source has an action that no link leads to"

    faults = {}
    for action in sorted(actions, key=lambda each: (VIEW_ORDER.index(each.view), each.id)):
        world.reset(action.view)
        if found := try_out(action, world, tab, values, is_disturbed=is_disturbed):
            faults[f"{action.id} ({action.label}) at {action.url}"] = found

    assert not faults, json.dumps(faults, indent=2)


def try_out(action: Found, world: World, tab: Tab, values: dict[str, str], *, is_disturbed: bool) -> list[str]:
    """Runs one action with a double click, and returns what went wrong."""
    button = tab.button(action)
    shown = before = world.facts()
    tab.take_requests()
    if action.id in DIRECT:
        text = tab.page.locator("main").evaluate(
            "(main) => main.innerText + [...main.querySelectorAll('input')].map((field) => field.value)"
        )
    else:
        button.click()
        tab.fill_in(values)
        if not tab.dialog.count():
            return ["asked no question"]
        text = tab.description()
        if is_disturbed:
            world.disturb(action.view)
            tab.poll()
            others = [url for url in tab.urls if view_of(url) == action.view and url != action.url]
            tab.go(random.Random(action.id).choice(others or ["#/locks"]))
            if not tab.dialog.count():
                return ["closed by itself"]
            before = world.facts()
        button = tab.dialog.locator("[type=submit]")
    faults = [] if action.id in DIRECT or text == tab.description() else [f"became: {tab.description()}"]
    faults += [f"sent before the confirmation: {each}" for each in changes_in(tab.take_requests())]

    button.dblclick()
    tab.settle()

    requests = tab.take_requests()
    sent = changes_in(requests)
    # Earlier actions cause elections. An action on the leader sends nothing if that node reports another role.
    is_deposed = any(each["body"].get("limit") == 1 and each.get("role") in NOT_LEADING for each in requests)
    if not sent and not is_deposed:
        faults.append("sent nothing")
    if len(sent) != len({json.dumps([each["operation"], each["body"], each["url"]]) for each in sent}):
        faults.append(f"sent a request twice: {sent}")
    # Each of these has one request in this cluster. A second click could send one with a new name.
    if action.id in DIRECT and len(sent) > 1:
        faults.append(f"acted twice: {sent}")
    if not is_disturbed:
        faults += [f"failed: {said}" for said in tab.page.locator("dialog .problem").all_inner_texts()]
    if tab.dialog.count():
        tab.page.keyboard.press("Escape")
    return faults + violations(text, shown=shown, before=before, after=world.facts())


def changes_in(requests: list[dict]) -> list[dict]:
    """Returns the requests that are not on the page's list of reads, without the attempts that were retried."""
    changes = [each for each in requests if each["operation"] not in READS and not each["body"].get("dry_run")]
    last = {each["key"]: each for each in changes}
    return [each for each in changes if each["status"] not in RETRIED or last[each["key"]] is each]
