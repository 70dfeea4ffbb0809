"""Who may ask this node for what: tokens with roles, and the defence against foreign web pages.

The rule of the file: who may ask for an operation stands in its row of the table. A path of no operation needs a
token, too, so that nothing is open by accident. A page from elsewhere must not reach a node through its visitor's
browser, whether it calls it by name (its `Origin` is foreign) or makes its own name resolve to this machine (the
`Host` is foreign); that holds with authentication off as well. An image's GET has no `Origin`: a browser that says
itself that a page of another site asks (`Sec-Fetch-Site`) is believed. Tokens are compared by digest, in constant
time for all that a client can measure.
"""

import binascii
import ipaddress
from base64 import urlsafe_b64decode
from collections.abc import Collection
from hashlib import sha256
from urllib.parse import urlsplit

from aiohttp import hdrs, web
from multidict import CIMultiDictProxy, istr

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.config import Settings
from mufakat_server.common.middleware import WHOLE_SERVER_PATHS
from mufakat_server.common.parsers import parse_address
from mufakat_server.services.api.errors import refused
from mufakat_server.services.api.operation import GET, Right, usual_right
from mufakat_server.services.api.table import Table

_RANKS = {"reader": 1, "client": 2, "admin": 3}

#: Spellings of good `Host` headers kept, so that the check is one look-up.
_HOSTS_KEPT_MAX = 256

#: What containers call the machine that they run on; no page can own a name under .internal.
_LOOPBACK_NAMES = frozenset({"localhost", "host.docker.internal", "host.containers.internal"})

#: `Sec-Fetch-Site` of what this node's own page or the visitor's own hand asks.
_OWN_SITES = frozenset({None, "same-origin", "none"})

_SEC_FETCH_SITE = istr("Sec-Fetch-Site")
_HOST = istr(hdrs.HOST)
_ORIGIN = istr(hdrs.ORIGIN)
_AUTHORIZATION = istr(hdrs.AUTHORIZATION)
_SUBPROTOCOLS = istr(hdrs.SEC_WEBSOCKET_PROTOCOL)

#: A browser can give a WebSocket no header but this one, so its page offers the token as a subprotocol: this, and the
#: token in base64url without padding.
TOKEN_SUBPROTOCOL = "mufakat.token."


class Guard:
    """Refuses what may not be served; called with each request before its handler.

    Hosts that are allowed: this machine's loopback names, those that containers have for it, IP literals (no page can
    own one's name), the ids and hosts of the site's nodes, and the setting `allowed_hosts`. Origins that are
    allowed: the same names and loopback addresses, and the host that the request itself was sent to.

    Args:
        pages: routes of files that are no secret. Links of other sites may lead there, too.
        asking: routes whose handlers call `check` themselves, as their clients read refusals of another kind.
    """

    def __init__(
        self, settings: Settings, table: Table, pages: Collection[str] = (), asking: Collection[str] = ()
    ) -> None:
        self._table = table
        self._pages = frozenset(pages)
        self._asking = frozenset(asking)
        self._role_by_digest = {_digest(token): role for role, token in settings.auth_tokens}
        self._names = frozenset(
            name.lower()
            for name in (
                *settings.cluster,
                *(host for host, _ in (*settings.cluster.values(), *settings.site_nodes.values())),
                *(parse_address(address)[0] for addresses in settings.site.values() for address in addresses),
                settings.listen_host,
                *settings.allowed_hosts,
            )
        )
        self._good_hosts: set[str] = set()

    def __call__(self, request: web.Request) -> None:
        """Return for a request that may be served.

        Raises:
            ApiError: 401, 403.
        """
        resource = request.match_info.route.resource
        if resource is not None and resource.canonical in self._pages:
            self._check_names(request.headers)
        elif resource is None or resource.canonical not in self._asking:
            self.check(request.headers, self._right_needed(request))

    def check(self, headers: CIMultiDictProxy[str], needed: Right) -> None:
        """As a call, for a request with these headers that needs this right, and is for no page.

        Raises:
            ApiError: 401, 403.
        """
        self._check_names(headers)
        if headers.get(_SEC_FETCH_SITE) == "cross-site":
            raise _foreign_page()
        if self._role_by_digest:
            self._check_role(headers, needed)

    def _check_names(self, headers: CIMultiDictProxy[str]) -> None:
        host = headers.get(_HOST)
        if host is not None and host not in self._good_hosts:
            self._check_host(host)
        origin = headers.get(_ORIGIN)
        if origin is not None:
            self._check_origin(origin, host)

    def _check_host(self, host: str) -> None:
        name = _host_name(host)
        if not self._is_ours(name) and _ip_address(name) is None:
            raise _foreign("Host", host)
        if len(self._good_hosts) < _HOSTS_KEPT_MAX:
            self._good_hosts.add(host)

    def _check_origin(self, origin: str, host: str | None) -> None:
        try:
            name = urlsplit(origin).hostname
        except ValueError:
            name = None
        # Unlike in a Host, an IP literal proves nothing here: anybody may serve pages from an address.
        if name is None or not (self._is_ours(name) or (host is not None and name == _host_name(host))):
            raise _foreign("Origin", origin)

    def _is_ours(self, name: str) -> bool:
        if name in self._names or name in _LOOPBACK_NAMES or name.endswith(".localhost"):
            return True
        address = _ip_address(name)
        return address is not None and address.is_loopback

    def _check_role(self, headers: CIMultiDictProxy[str], needed: Right) -> None:
        if needed == "public":
            return
        role = self._role_by_digest.get(_digest(_token_of(headers)))
        if role is None:
            error = refused("unauthenticated")
            error.headers[hdrs.WWW_AUTHENTICATE] = 'Bearer realm="mufakat"'
            raise error
        check_right(role, needed)

    def _right_needed(self, request: web.Request) -> Right:
        """The least right that may ask this."""
        if request.method == hdrs.METH_OPTIONS and request.path in WHOLE_SERVER_PATHS:
            return "public"
        resource, method = request.match_info.route.resource, request.method
        if resource is None:
            return "reader"
        operation = self._table.by_path.get((GET if method == hdrs.METH_HEAD else method, resource.canonical))
        if operation is None:
            return usual_right(method)
        return operation.right


def check_right(role: str, needed: Right) -> None:
    """Refuse what a token of this role may not do.

    Raises:
        ApiError: 403.
    """
    if needed != "public" and _RANKS[role] < _RANKS[needed]:
        raise refused("forbidden", f"This needs a token of the role `{needed}`; yours has the role `{role}`.")


def check_own_page(headers: CIMultiDictProxy[str]) -> None:
    """Refuse a GET that has an effect, where a browser says that another page made it: any page can do so by an
    image. Who is no browser says nothing.

    Raises:
        ApiError: 403.
    """
    if headers.get(_SEC_FETCH_SITE) not in _OWN_SITES:
        raise _foreign_page()


def role_of(headers: CIMultiDictProxy[str], settings: Settings) -> str | None:
    """The role of the token that came with these headers; None where none did or tokens are off. For handlers to
    which the route alone does not tell what is asked."""
    return role_of_token(_token_of(headers), settings)


def role_of_token(token: str, settings: Settings) -> str | None:
    """The role that this token gives; None where it is none."""
    role_by_digest = {_digest(known): role for role, known in settings.auth_tokens}
    return role_by_digest.get(_digest(token))


def _token_of(headers: CIMultiDictProxy[str]) -> str:
    """The token that came with a request; empty where none did."""
    scheme, _, token = headers.get(_AUTHORIZATION, "").partition(" ")
    if scheme.lower() == "bearer":
        return token.strip()
    # Another scheme is for a proxy on the way. A list may come as several headers.
    for offered in ",".join(headers.getall(_SUBPROTOCOLS, ())).split(","):
        name = offered.strip()
        if name.startswith(TOKEN_SUBPROTOCOL):
            text = name.removeprefix(TOKEN_SUBPROTOCOL)
            try:
                return urlsafe_b64decode(text + "=" * (-len(text) % 4)).decode()
            except (binascii.Error, ValueError):
                return ""
    return ""


def _host_name(authority: str) -> str:
    """The name in `name:port`, `1.2.3.4:port` or `[::1]:port`."""
    if authority.startswith("["):
        return authority[1:].partition("]")[0].lower()
    return authority.partition(":")[0].lower().removesuffix(".")


def _ip_address(name: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(name)
    except ValueError:
        return None


def _foreign(header: str, value: str) -> ApiError:
    return refused(
        "forbidden",
        f"The {header} `{value[:100]}` is foreign to this cluster; if it is yours, name it in MUFAKAT_ALLOWED_HOSTS.",
    )


def _foreign_page() -> ApiError:
    detail = "A page of another site asks this (Sec-Fetch-Site); only this node's own pages may."
    return refused("forbidden", detail)


def _digest(token: str) -> bytes:
    return sha256(token.encode("utf-8", "surrogateescape")).digest()
