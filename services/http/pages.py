"""Pages for browsers and their files, served as they lie in `services/web/`.

    GET /           page/index.html
    GET /docs       docs/index.html
    GET /web/...    any file there: of page/, of docs/, of vendor/ (what others have written, each with its licence)

The rule of that folder: a page is what its files say; nothing builds them. They name each other by relative
addresses, so that they work below any path of a proxy, and name no other host, so that they work offline. No script
and no style stands in a page itself: the browser is told to refuse those, so that nothing that a user wrote becomes
one. Nothing here is a secret, so no token is asked for.
"""

from collections.abc import Iterator, Mapping
from pathlib import Path

from aiohttp import hdrs, web

from mufakat_server.common.config import Settings
from mufakat_server.common.middleware import shown_path
from mufakat_server.services.api.errors import refused
from mufakat_server.services.api.other_nodes import site_of

FOLDER = Path(__file__).parents[1] / "web"
#: By path, the file of each page.
PAGES: Mapping[str, Path] = {"/": FOLDER / "page" / "index.html", "/docs": FOLDER / "docs" / "index.html"}
#: Where all other files are, as the router shows it.
FILES = "/web/{name}"

CONTENT_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
    ".txt": "text/plain; charset=utf-8",
}
#: What a page may load and do (Content Security Policy, level 3).
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'{others}; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
HEADERS = {
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    # A browser asks each time whether there is a newer one, and has no old script beside a new page.
    hdrs.CACHE_CONTROL: "no-cache",
}


def routes(settings: Settings) -> Iterator[web.RouteDef]:
    """The routes of all pages and files."""
    headers = {**HEADERS, "Content-Security-Policy": POLICY.format(others=_streams_of_others(settings))}
    files = {
        str(path.relative_to(FOLDER).as_posix()): path
        for path in FOLDER.rglob("*")
        if path.suffix in CONTENT_TYPES
    }

    async def page(request: web.Request) -> web.StreamResponse:
        return _served(PAGES[request.path], headers)

    async def file(request: web.Request) -> web.StreamResponse:
        path = files.get(request.match_info["name"])
        if path is None:
            raise refused("no_such_route", f"There is no file {shown_path(request)}.")
        return _served(path, headers)

    yield from (web.get(path, page) for path in PAGES)
    # Folders, too.
    yield web.get(FILES.replace("name", "name:.+"), file)


def _streams_of_others(settings: Settings) -> str:
    """A page goes on by another node if the one that served it fails. (The policy cannot say IPv6 addresses.)"""
    addresses = {address for group in site_of(settings).values() for address in group if "[" not in address}
    scheme = "wss" if settings.tls_cert else "ws"
    return "".join(f" {scheme}://{address}" for address in sorted(addresses))


def _served(path: Path, headers: Mapping[str, str]) -> web.FileResponse:
    return web.FileResponse(path, headers={**headers, hdrs.CONTENT_TYPE: CONTENT_TYPES[path.suffix]})
