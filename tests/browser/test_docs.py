"""Tests the HTTP API documentation page (`/docs`) in a browser."""

import json
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, Route, expect

from tests.browser.conftest import accessibility_violations
from tests.cluster.tools import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def below(page: Page, site: Cluster) -> Iterator[Page]:
    """Yields a tab behind a simulated proxy that serves the node under a path prefix."""

    def pass_on(route: Route) -> None:
        route.continue_(url=route.request.url.replace("/some/path/", "/"))

    page.route("**/some/path/**", pass_on)
    yield page
    page.unroute_all()


def test_operation_can_be_tried_behind_a_proxy_with_a_path_prefix(below):
    """All URLs that the page requests must be relative."""
    asked: list[str] = []
    below.on("request", lambda request: asked.append(request.url))
    below.goto("/some/path/docs")
    operation = below.locator(".opblock", has_text="/lock/release")

    operation.locator(".opblock-summary-control").click()
    operation.get_by_role("button", name="Try it out").click()
    operation.get_by_role("textbox").last.fill(json.dumps({"key": "tried", "client_id": "a page"}))
    operation.get_by_role("button", name="Execute").click()

    expect(operation.locator(".live-responses-table")).to_contain_text('"reason": "not_held"')
    assert [url for url in asked if "/some/path/" not in url and not url.startswith("data:")] == []


@pytest.mark.parametrize(("scheme", "width"), [("light", 1280), ("dark", 390)])
def test_docs_page_has_no_accessibility_violations(page, scheme, width):
    """Checks the list of operations and one executed operation."""
    page.emulate_media(color_scheme=scheme, reduced_motion="reduce")
    page.set_viewport_size({"width": width, "height": 800})
    page.goto("/docs")
    operation = page.locator(".opblock", has_text="/lock/status")
    operation.locator(".opblock-summary-control").click()
    operation.get_by_role("button", name="Try it out").click()
    operation.get_by_role("button", name="Execute").click()
    expect(operation.locator(".live-responses-table")).to_be_visible()

    assert accessibility_violations(page) == {}
