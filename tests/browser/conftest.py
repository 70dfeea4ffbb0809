"""Fixtures for browser tests: clusters of real nodes, and a Playwright browser.

The tests use the system's Chromium (`apt-get install chromium`), because Playwright's download host is not
reachable everywhere. Without Chromium they are skipped. `.ci/run` installs it.
"""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, sync_playwright

from mufakat_server.services.launcher.lifecycle import Request, up
from tests.browser.bulk_client import CHAIN, crowd, fill
from tests.cluster.tools import Cluster, ask, cluster_in, free_port_offset, running_cluster, wait_until

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")


@pytest.fixture(scope="package")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Runs nine nodes, three per service, so that the page must reach the other groups through its own node."""
    with cluster_in(tmp_path_factory.mktemp("site")) as surroundings:
        request = Request("separated", "local", free_port_offset("separated"))
        yield Cluster(surroundings, up(surroundings, request), request.port_offset)


@pytest.fixture(scope="package")
def large_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Runs a cluster with many locks and queues, and a long chain of owners that wait for each other."""
    with running_cluster(tmp_path_factory.mktemp("large_site")) as cluster:
        port = cluster.port("node1")
        with crowd(port) as many:
            fill(many)
            wait_until(lambda: ask(port, f"/lock/status?key=step-{CHAIN - 1}")[1]["queue_length"])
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
def page(browser: Browser, site: Cluster, tmp_path: Path) -> Iterator[Page]:
    """Yields an empty tab. Any uncaught JavaScript error fails the test."""
    errors: list[str] = []
    with browser.new_context(base_url=f"http://127.0.0.1:{site.port('node1')}") as context:
        page = context.new_page()
        page.on("pageerror", lambda error: errors.append(str(error)))
        yield page
    assert errors == []


def accessibility_violations(page: Page) -> dict[str, list[str]]:
    """Returns the accessibility violations that axe-core finds, as HTML snippets by rule id."""
    found = Axe().run(page).response["violations"]
    return {each["id"]: [node["html"] for node in each["nodes"]] for each in found}
