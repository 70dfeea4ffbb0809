"""What browsers are served: pages and their files."""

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
    """Of a node that asks for tokens; this client has none."""
    environ = {"MUFAKAT_DATA_DIR": str(tmp_path), "MUFAKAT_AUTH_TOKENS": f"admin:{TOKEN}"}
    async with TestClient(TestServer(create_app(load_settings(environ)))) as client:
        yield client


@pytest.mark.parametrize("path", pages.PAGES)
async def test_a_page_needs_no_token_and_lets_no_script_into_itself(client, path):
    """A browser that follows a link cannot send a token, also where the link is on another site."""
    response = await client.get(path, headers={"Sec-Fetch-Site": "cross-site"})

    assert response.status == 200
    assert response.content_type == "text/html"
    assert "script-src 'self'; style-src 'self'" in response.headers["Content-Security-Policy"]
    assert "<script>" not in await response.text()


async def test_a_file_that_was_not_changed_is_not_sent_again(client):
    first = await client.get("/web/page/index.html")
    second = await client.get("/web/page/index.html", headers={"If-None-Match": first.headers["ETag"]})

    assert (first.status, second.status) == (200, 304)


@pytest.mark.parametrize("path", ["/web/__init__.py", "/web/..%2fapp.py", "/web//etc/passwd", "/web/page/"])
async def test_nothing_but_the_files_of_pages_is_served(client, path):
    response = await client.get(path)

    assert response.status == 404
    assert (await response.json())["reason"] == "no_such_route"


async def test_what_is_no_page_needs_a_token_still(client):
    assert (await client.get("/status")).status == 401
