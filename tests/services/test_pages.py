"""Tests how a node serves its web pages and their static files."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp.test_utils import TestClient, TestServer

from mufakat_server.common.config import load_settings
from mufakat_server.services.app import create_app
from mufakat_server.services.http import pages

TOKEN = "a-token-of-an-operator"


@pytest.fixture
async def client(tmp_path: Path) -> AsyncIterator[TestClient]:
    """Yields a client without a token for a node that requires tokens."""
    environ = {"MUFAKAT_DATA_DIR": str(tmp_path), "MUFAKAT_AUTH_TOKENS": f"admin:{TOKEN}"}
    async with TestClient(TestServer(create_app(load_settings(environ)))) as client:
        yield client


@pytest.mark.parametrize("path", pages.PAGES)
async def test_a_page_needs_no_token_and_forbids_inline_scripts(client, path):
    """A browser cannot send a token when it follows a link, and the link may be on another website."""
    response = await client.get(path, headers={"Sec-Fetch-Site": "cross-site"})

    assert response.status == 200
    assert response.content_type == "text/html"
    assert "script-src 'self'; style-src 'self'" in response.headers["Content-Security-Policy"]
    assert "<script>" not in await response.text()


async def test_an_unchanged_file_returns_304(client):
    first = await client.get("/web/page/index.html")
    second = await client.get("/web/page/index.html", headers={"If-None-Match": first.headers["ETag"]})

    assert (first.status, second.status) == (200, 304)


@pytest.mark.parametrize("path", ["/web/__init__.py", "/web/..%2fapp.py", "/web//etc/passwd", "/web/page/"])
async def test_files_outside_the_pages_are_not_served(client, path):
    response = await client.get(path)

    assert response.status == 404
    assert (await response.json())["reason"] == "no_such_route"


async def test_api_routes_still_require_a_token(client):
    assert (await client.get("/status")).status == 401
