"""Fixtures for browser tests: clusters of real nodes, and a Playwright browser.

The tests use the system's Chromium (`apt-get install chromium`), because Playwright's download host is not
reachable everywhere. Without Chromium they are skipped. `.ci/run` installs it.
"""

import os
import shutil
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect, sync_playwright

from tests.browser.tools import LARGE, SCRIPT
from tests.cluster.tools import Cluster, ask, running_cluster, wait_raised
from tests.helpers import WITHIN_SECONDS

BROWSERS = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
CHROMIUM = next(filter(None, map(shutil.which, BROWSERS)), None)

# Playwright waits 5 s by default. Nine nodes and a browser can need longer while other tests run.
expect.set_options(timeout=WITHIN_SECONDS * 1000)


@pytest.fixture(scope="package")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Runs nine nodes, three per service, so that the page must reach the other groups through its own node."""
    environ = {"MUFAKAT_ALLOW_PARTITIONS": "true"}
    with running_cluster(tmp_path_factory.mktemp("site"), environ, topology="separated") as cluster:
        lock, queue, cache = (cluster.port(node) for node in ("node1", "queue1", "cache1"))
        wait_raised(queue)
        ask(lock, "/lock/acquire", {"key": SCRIPT, "client_id": SCRIPT})
        ask(lock, "/lock/acquire", {"key": "nightly", "client_id": "host-a", "ttl": 3600})
        for number in range(3):
            ask(queue, "/queue/push", {"queue": "jobs", "payload": {"number": LARGE + number, "text": SCRIPT}})
        ask(cache, "/cache/put", {"key": "user:1", "val": LARGE})
        yield cluster


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    """The scope is this package, because no other test in the process can run an event loop while Playwright is
    open."""
    if CHROMIUM is None:
        pytest.skip("no Chromium was found; on Debian: apt-get install chromium")
    with sync_playwright() as playwright:
        # Chromium's sandbox does not run as root. The browser only loads our own pages.
        options = ["--no-sandbox"] if os.geteuid() == 0 else []
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=options)
        yield browser
        browser.close()


@pytest.fixture
def scheme() -> str:
    """The colour scheme of `page`. A test parameter with this name overrides it."""
    return "light"


@pytest.fixture
def width() -> int:
    """The screen width of `page`. A test parameter with this name overrides it."""
    return 1280


@pytest.fixture
def page(browser: Browser, site: Cluster, scheme: str, width: int) -> Iterator[Page]:
    """Yields an empty tab. Any uncaught JavaScript error fails the test."""
    errors: list[str] = []
    screen = {"color_scheme": scheme, "viewport": {"width": width, "height": 800}, "reduced_motion": "reduce"}
    with browser.new_context(base_url=f"http://127.0.0.1:{site.port('node1')}", **screen) as context:
        page = context.new_page()
        page.on("pageerror", lambda error: errors.append(str(error)))
        yield page
    assert errors == []
