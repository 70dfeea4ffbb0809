"""Takes the screenshots of the web page for the docs, using a temporary cluster with sample data.

    python -m docs.images.screenshots [NAME ...]   (`make screenshots`)

Nothing is mocked. For example, a leader is really killed just before `election.png` is taken.
"""

import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path
from typing import Any

from playwright.sync_api import Page, sync_playwright

from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes
from mufakat_server.services.tools.launcher.commands.up_and_down import UpOptions, up
from tests.cluster.tools import Cluster, ask, cluster_in, free_port_offset

FOLDER = Path(__file__).parent
CHROMIUM = shutil.which("chromium") or shutil.which("chromium-headless-shell")
WIDE = (1280, 860)
#: Time for a view to finish loading.
SETTLE_MS = 2_500
#: Timeout of the sample lock waiters.
WAIT_SECONDS = 120


@dataclass(frozen=True, slots=True)
class Picture:
    """One screenshot: the view, the window size, the theme, and an action to run first."""

    view: str
    size: tuple[int, int] = WIDE
    dark: bool = False
    before: Callable[[Page, Cluster], None] = lambda page, site: None
    needs_data: bool = True


def _kill_leader(page: Page, site: Cluster) -> None:
    kill_nodes(site.surroundings, (site.leader("cache"),))
    page.wait_for_timeout(SETTLE_MS)
    page.get_by_role("heading", name="Elections").scroll_into_view_if_needed()
    page.mouse.wheel(0, 1_000)


def _ask_to_remove(page: Page, site: Cluster) -> None:
    page.get_by_role("button", name="Remove").nth(1).click()


def _use_queue(page: Page, site: Cluster) -> None:
    """Sends messages for a minute, while the consumer pauses in the middle."""
    for second in range(60):
        ask(site.port("queue1"), "/queue/enq_batch", {"queue": "emails", "messages": [{"payload": second}] * 5})
        for _ in range(0 if 15 < second < 35 else 8):
            ask(site.port("queue1"), "/queue/pop", {"queue": "emails"})
        page.wait_for_timeout(1_000)


def _overwrite_entry(page: Page, site: Cluster) -> None:
    def acquire(key: str) -> None:
        ask(site.port(site.leader("lock")), "/lock/acquire", {"key": key, "client_id": "client1"})

    for key in "ABCDE":
        acquire(key)
    page.get_by_role("button", name="Isolate the leader during a write").click()
    page.get_by_role("dialog").get_by_role("button", name="Isolate").click()
    page.get_by_text("must discard its own").wait_for()
    page.get_by_text("Outcome unknown").wait_for()
    for key in "FG":
        acquire(key)
    page.get_by_role("button", name="Heal").click()
    page.get_by_text("has overwritten it").wait_for()
    page.get_by_text("No reachable node is partitioned").wait_for()
    page.mouse.move(0, 0)


#: "log" must come first, because the TTLs of the sample data add entries to the log. "election" must come last
#: because it kills a node.
PICTURES = {
    "log": Picture("log?group=lock", (1280, 680), before=_overwrite_entry, needs_data=False),
    "page": Picture("cluster"),
    "locks": Picture("locks?key=nightly-report"),
    "lock-graph": Picture("locks?show=graph", (1280, 560)),
    "queues": Picture("queues?sort=dead&queue=payments&state=dead", (1280, 560)),
    "cache": Picture("cache?key=user:3", dark=True),
    "try": Picture("try?operation=lock.acquire"),
    "members": Picture("admin?show=members", (1280, 560), before=_ask_to_remove),
    "history": Picture("queues?queue=emails&state=history", (1280, 780), before=_use_queue),
    "election": Picture("cluster", before=_kill_leader),
}


def main(names: list[str]) -> None:
    environ = {"MUFAKAT_ALLOW_PARTITIONS": "true"}
    with tempfile.TemporaryDirectory() as home, cluster_in(Path(home), environ) as surroundings:
        request = UpOptions("separated", "local", free_port_offset("separated"))
        site = Cluster(surroundings, up(surroundings, request), request.port_offset)
        is_filled = False
        with sync_playwright() as playwright:
            browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
            for name, picture in PICTURES.items():
                if names and name not in names:
                    continue
                if picture.needs_data and not is_filled:
                    fill(site)
                    is_filled = True
                scheme = "dark" if picture.dark else "light"
                width, height = picture.size
                page = browser.new_page(viewport={"width": width, "height": height}, color_scheme=scheme)
                page.goto(f"http://127.0.0.1:{site.port('node1')}/#/{picture.view}")
                page.wait_for_timeout(SETTLE_MS)
                picture.before(page, site)
                page.wait_for_timeout(300)
                page.screenshot(path=FOLDER / f"{name}.png")
                page.close()
                print(f"docs/images/{name}.png")
            browser.close()


def fill(site: Cluster) -> None:
    """Creates sample data for every view."""
    lock, queue = site.port("node1"), site.port("queue1")
    caches = [site.port(f"cache{number}") for number in (1, 2, 3)]

    def acquire(key: str, owner: str, **more: Any) -> None:
        ask(lock, "/lock/acquire", {"key": key, "client_id": owner, **more}, timeout_seconds=WAIT_SECONDS + 10)

    def wait(key: str, owner: str) -> None:
        def stand_in_line() -> None:
            # The cluster stops before the wait times out.
            with suppress(OSError, HTTPException):
                acquire(key, owner, wait=WAIT_SECONDS)

        threading.Thread(target=stand_in_line, daemon=True).start()
        # Add the waiters one at a time, so that their order is the same in every run.
        time.sleep(0.1)

    acquire("nightly-report", "cron@host-a", ttl=900)
    acquire("schema-migration", "deploy-17", ttl=600)
    acquire("config", "reader-1", mode="S", ttl=300)
    acquire("config", "reader-2", mode="S", ttl=300)
    for number in range(40, 46):
        acquire(f"invoice:{number}", f"worker-{number % 3}", ttl=60 + number)
    for key, owner in (
        ("nightly-report", "cron@host-b"),
        ("nightly-report", "cron@host-c"),
        ("schema-migration", "cron@host-a"),
        ("config", "deploy-17"),
        ("schema-migration", "deploy-18"),
    ):
        wait(key, owner)
    # This request would cause a deadlock and is rejected.
    acquire("nightly-report", "deploy-17", wait=5)

    for number in range(40, 52):
        ask(queue, "/queue/push", {"queue": "payments", "payload": {"invoice": number, "amount": 1250 * number}})
    for _ in range(5):
        _, message = ask(queue, "/queue/deq", {"queue": "payments", "visibility": 300})
        if int(message["msg_id"]) % 2:
            delivery = {"msg_id": message["msg_id"], "receipt": message["receipt"]}
            ask(queue, "/queue/reject", {**delivery, "reason": "The card has expired."})
    for number in range(30):
        ask(queue, "/queue/enq", {"queue": "emails", "key": f"user:{number}", "value": {"template": "welcome"}})
    ask(queue, "/queue/push", {"queue": "reports", "payload": {"month": "2026-11"}, "delay": 3600})

    for number in range(9):
        value = {"name": f"User {number}", "plan": "free" if number % 3 else "team"}
        ask(caches[number % 3], "/cache/put", {"key": f"user:{number}", "val": value, "ttl": 3600})
    for number in (0, 1, 3, 4, 6):
        ask(caches[(number + 1) % 3], "/cache/get", {"key": f"user:{number}"})
    ask(caches[2], "/cache/get", {"key": "user:3"})


if __name__ == "__main__":
    main(sys.argv[1:])
