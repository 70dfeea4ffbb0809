"""Serves the static web pages in `services/protocols/web/`.

    GET /           page/index.html
    GET /docs       docs/index.html
    GET /web/...    any file in page/, docs/ or vendor/ (third-party code with its licenses)

The pages have no build step. They use only relative URLs, so they work offline and under a proxy's path prefix. The
Content Security Policy forbids inline scripts and styles, so that user data cannot be executed. The files are
public and require no token.
"""

from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path

from aiohttp import hdrs, web

from mufakat_server.common.net.middleware import shown_path
from mufakat_server.common.settings.config import Settings
from mufakat_server.services.base.api.advertising import site_for
from mufakat_server.services.base.api.errors import refused

from .client_addresses import authority_of

FOLDER = Path(__file__).parents[1] / "web"
PAGES: Mapping[str, Path] = {"/": FOLDER / "page" / "index.html", "/docs": FOLDER / "docs" / "index.html"}
#: The route for all files other than `PAGES`. aiohttp reports a matched route like this, without its regex.
FILES = "/web/{name}"

CONTENT_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
    ".txt": "text/plain; charset=utf-8",
}
#: The Content Security Policy (level 3) of the pages.
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'{others}; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
HEADERS = {
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    # Make the browser revalidate every file, so that it never combines an old script with a new page.
    hdrs.CACHE_CONTROL: "no-cache",
}


def routes(settings: Settings) -> Iterator[web.RouteDef]:
    async def page(request: web.Request) -> web.StreamResponse:
        authority = authority_of(request.headers, request.transport, settings)
        return _served(PAGES[request.path], _stream_origins(settings, authority))

    async def file(request: web.Request) -> web.StreamResponse:
        path = _files().get(request.match_info["name"])
        if path is None:
            raise refused("no_such_route", f"There is no file {shown_path(request)}.")
        return _served(path, "")

    yield from (web.get(path, page) for path in PAGES)
    # The pattern also matches files in subfolders.
    yield web.get(FILES.replace("name", "name:.+"), file)


@cache
def _files() -> Mapping[str, Path]:
    """Returns the public files by name. Listing them takes longer than building the rest of the application."""
    return {path.relative_to(FOLDER).as_posix(): path for path in FOLDER.rglob("*") if path.suffix in CONTENT_TYPES}


def _stream_origins(settings: Settings, authority: str) -> str:
    """Returns the WebSocket origins of all nodes, so that the policy lets a page fail over to another node. Omits
    IPv6 addresses, because a Content Security Policy cannot list them."""
    site = site_for(settings, authority)
    addresses = {address for group in site.values() for address in group if "[" not in address}
    scheme = "wss" if settings.tls_cert else "ws"
    return "".join(f" {scheme}://{address}" for address in sorted(addresses))


def _served(path: Path, origins: str) -> web.FileResponse:
    own = {"Content-Security-Policy": POLICY.format(others=origins), hdrs.CONTENT_TYPE: CONTENT_TYPES[path.suffix]}
    return web.FileResponse(path, headers={**HEADERS, **own})
