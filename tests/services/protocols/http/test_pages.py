"""Tests how a node serves its web pages and their static files."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp.test_utils import TestClient, TestServer

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.services.app import create_app
from mufakat_server.services.protocols.http import pages

TOKEN = "a-token-of-an-operator"


@pytest.fixture
async def client(tmp_path: Path) -> AsyncIterator[TestClient]:
    """Yields a client without a token for a node that requires tokens."""
    environ = {"MUFAKAT_DATA_DIR": str(tmp_path), "MUFAKAT_AUTH_TOKENS": f"admin:{TOKEN}"}
    async with TestClient(TestServer(create_app(load_settings(environ)))) as client:
        yield client


async def test_pages_need_no_token_and_forbid_inline_scripts(client):
    """A browser cannot send a token when it follows a link, and the link may be on another website."""
    for path in pages.PAGES:
        response = await client.get(path, headers={"Sec-Fetch-Site": "cross-site"})

        assert (response.status, response.content_type) == (200, "text/html")
        assert "script-src 'self'; style-src 'self'" in response.headers["Content-Security-Policy"]
        assert "<script>" not in await response.text()
    assert (await client.get("/status")).status == 401


async def test_an_unchanged_file_returns_304(client):
    first = await client.get("/web/page/index.html")
    second = await client.get("/web/page/index.html", headers={"If-None-Match": first.headers["ETag"]})

    assert (first.status, second.status) == (200, 304)


async def test_files_outside_the_pages_are_not_served(client):
    for path in ("/web/__init__.py", "/web/..%2fapp.py", "/web//etc/passwd", "/web/page/"):
        response = await client.get(path)

        assert (response.status, (await response.json())["reason"]) == (404, "no_such_route"), path
