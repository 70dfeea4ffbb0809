"""Checks access tokens and their roles, and blocks requests from web pages of other sites.

Each API operation declares the role that it requires. Other API paths also require a token, so that no route is
public by accident.

A page of another site must not reach a node through a visitor's browser, even if authentication is off. Three
headers are checked: `Origin` blocks cross-origin requests, `Host` blocks DNS rebinding, and `Sec-Fetch-Site` blocks
cross-site GET requests that have no `Origin`, such as image loads.
"""

from base64 import urlsafe_b64decode
from collections.abc import Callable, Collection, Iterable

from aiohttp import hdrs, web
from multidict import CIMultiDictProxy, istr

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.hosts import ip_address, is_loopback, split_authority
from mufakat_server.common.net.http_connection import note_token
from mufakat_server.common.net.middleware import WHOLE_SERVER_PATHS
from mufakat_server.common.settings.config import Settings
from mufakat_server.common.settings.parsers import parse_address
from mufakat_server.common.settings.tokens import Token, Tokens
from mufakat_server.services.base.api.access import check_role
from mufakat_server.services.base.api.advertising import site_for
from mufakat_server.services.base.api.audit import AuditEntry
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.api.operation import GET, Operation, Right, default_role
from mufakat_server.services.base.api.table import Table

from .origins import CONTAINER_HOST_NAMES, is_local, is_same_server, parse_origin, serves
from .relaying import RELAY_PREFIX

#: Maximum number of valid `Host` values to cache.
_HOSTS_KEPT_MAX = 256

#: Safe values of `Sec-Fetch-Site`. None: not a browser. "none": the user opened the URL, for example by typing it.
_OWN_SITES = frozenset({None, "same-origin", "none"})

_SEC_FETCH_SITE = istr("Sec-Fetch-Site")
_FORWARDED_SCHEME = istr(hdrs.X_FORWARDED_PROTO)
_HOST = istr(hdrs.HOST)
_ORIGIN = istr(hdrs.ORIGIN)
_AUTHORIZATION = istr(hdrs.AUTHORIZATION)
_SUBPROTOCOLS = istr(hdrs.SEC_WEBSOCKET_PROTOCOL)

#: A browser cannot set `Authorization` on a WebSocket, so a page offers its token as a subprotocol. The subprotocol
#: is this prefix followed by the token in unpadded base64url.
TOKEN_SUBPROTOCOL = "mufakat.token."


class Guard:
    """Checks each request before its handler runs.

    Trusted names are the loopback names and addresses, the ids and hosts of all known nodes, and the
    `allowed_hosts` setting. `Host` must be a trusted name or an IP literal. `Origin` must be a trusted name or
    match the name in `Host`.

    Without tokens, the port of a local `Origin` counts too, because any program can serve pages on another port. Such
    an origin must equal `Host`, be the address of a node, or have a name in `allowed_hosts`.

    Args:
        pages: routes of public files. Other sites may link to them.
        self_checking: routes whose handlers call `check` themselves, because they use another error format.
        node_addresses: returns the `host:port` of each known node, including those that were added since the start.
    """

    def __init__(
        self,
        settings: Settings,
        tokens: Tokens,
        table: Table,
        pages: Collection[str] = (),
        self_checking: Collection[str] = (),
        node_addresses: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        self._table = table
        self._pages = frozenset(pages)
        self._self_checking = frozenset(self_checking)
        self._tokens = tokens
        groups = (*settings.site.values(), *settings.site_internal.values())
        self._names = frozenset(
            name.lower()
            for name in (
                *settings.cluster,
                *(host for host, _ in (*settings.cluster.values(), *settings.site_nodes.values())),
                *(parse_address(address)[0] for addresses in groups for address in addresses),
                settings.listen_host,
                *settings.allowed_hosts,
            )
        )
        self._listed = frozenset(name.lower() for name in settings.allowed_hosts)
        self._advertised = frozenset(address for group in site_for(settings, "").values() for address in group)
        self._node_addresses = node_addresses
        self._good_hosts: set[str] = set()

    def __call__(self, request: web.Request) -> None:
        """Raises a 401 or 403 `ApiError` if the request is not allowed."""
        resource = request.match_info.route.resource
        if resource is not None and resource.canonical in self._pages:
            self._check_names(request.headers)
        elif resource is None or resource.canonical not in self._self_checking:
            self._check_request(request)

    def _check_request(self, request: web.Request) -> None:
        operation = self._operation_of(request)
        token = token_of(request.headers, self._tokens) if self._tokens.are_required else None
        note_token(request.protocol, token)
        try:
            self.check(request.headers, _default_role(request) if operation is None else operation.right)
        except ApiError as error:
            if token is not None and operation is not None and operation.is_audited:
                AuditEntry(token, request.remote, "http", operation.name, result=error.reason).write()
            raise

    def check(self, headers: CIMultiDictProxy[str], needed: Right) -> None:
        """Checks the headers of an API request that requires the role `needed`. Raises a 401 or 403 `ApiError`."""
        self._check_names(headers)
        if headers.get(_SEC_FETCH_SITE) == "cross-site":
            raise _foreign_page()
        if self._tokens.are_required and needed != "public":
            check_token(token_of(headers, self._tokens), needed)

    def _check_names(self, headers: CIMultiDictProxy[str]) -> None:
        host = headers.get(_HOST)
        if host is not None and host not in self._good_hosts:
            self._check_host(host)
        origin = headers.get(_ORIGIN)
        if origin is not None and not self._allows_origin(origin, headers):
            raise _foreign("Origin", origin)

    def _check_host(self, host: str) -> None:
        name = split_authority(host)[0]
        if not self._is_ours(name) and ip_address(name) is None:
            raise _foreign("Host", host)
        if len(self._good_hosts) < _HOSTS_KEPT_MAX:
            self._good_hosts.add(host)

    def _allows_origin(self, text: str, headers: CIMultiDictProxy[str]) -> bool:
        origin, host = parse_origin(text), headers.get(_HOST, "")
        if origin is None:
            return False
        if self._tokens.are_required or not is_local(origin.name):
            # Unlike in `Host`, an IP literal is not safe here, because an attacker can serve pages from one.
            return self._is_ours(origin.name) or origin.name == split_authority(host)[0]
        return (
            origin.name in self._listed
            or is_same_server(origin, host, headers.get(_FORWARDED_SCHEME, ""))
            # The page of another node connects here if its own node fails.
            or any(serves(address, origin) for address in (*self._advertised, *self._node_addresses()))
        )

    def _is_ours(self, name: str) -> bool:
        return name in self._names or name in CONTAINER_HOST_NAMES or is_loopback(name)

    def _operation_of(self, request: web.Request) -> Operation | None:
        resource, method = request.match_info.route.resource, request.method
        if resource is None:
            return None
        path = resource.canonical.removeprefix(RELAY_PREFIX)
        return self._table.by_path.get((GET if method == hdrs.METH_HEAD else method, path))


def _default_role(request: web.Request) -> Right:
    """Returns the role that a request needs if it matches no API operation."""
    if request.method == hdrs.METH_OPTIONS and request.path in WHOLE_SERVER_PATHS:
        return "public"
    return "reader" if request.match_info.route.resource is None else default_role(request.method)


def check_token(token: Token | None, needed: Right) -> None:
    """Raises a 401 or 403 `ApiError` if a node that requires tokens must reject the request."""
    if token is None and needed != "public":
        error = refused("unauthenticated")
        error.headers[hdrs.WWW_AUTHENTICATE] = 'Bearer realm="mufakat"'
        raise error
    check_role(token, needed)


def check_own_page(headers: CIMultiDictProxy[str]) -> None:
    """Raises a 403 `ApiError` if a browser reports that another origin caused the request.

    Use it for a GET with side effects, which any page could trigger with an image. Non-browser clients always pass.
    """
    if headers.get(_SEC_FETCH_SITE) not in _OWN_SITES:
        raise _foreign_page()


def token_of(headers: CIMultiDictProxy[str], tokens: Tokens) -> Token | None:
    """Returns the access token of a request, or None if it has no valid one."""
    return tokens.find(_secret_of(headers))


def _secret_of(headers: CIMultiDictProxy[str]) -> str:
    """Returns the secret that a request presents, or an empty string."""
    scheme, _, token = headers.get(_AUTHORIZATION, "").partition(" ")
    if scheme.lower() == "bearer":
        return token.strip()
    # Look for the token in the subprotocols. Any other `Authorization` scheme is meant for a proxy.
    for offered in ",".join(headers.getall(_SUBPROTOCOLS, ())).split(","):
        name = offered.strip()
        if name.startswith(TOKEN_SUBPROTOCOL):
            text = name.removeprefix(TOKEN_SUBPROTOCOL)
            try:
                return urlsafe_b64decode(text + "=" * (-len(text) % 4)).decode()
            except ValueError:
                return ""
    return ""


def _foreign(header: str, value: str) -> ApiError:
    return refused(
        "forbidden",
        f"The {header} `{value[:100]}` is not allowed; to allow it, add its host name to MUFAKAT_ALLOWED_HOSTS.",
    )


def _foreign_page() -> ApiError:
    detail = "This request comes from a page of another site (Sec-Fetch-Site); use this node's own pages."
    return refused("forbidden", detail)
