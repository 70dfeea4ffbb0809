"""Chooses between plain HTTP and TLS for a peer, and checks that a certificate contains the peer's node id.

With TLS, the client checks that the server's certificate contains the expected node id before it sends the cluster
secret. The server checks that the client's certificate contains the node id that the client claims. So a node cannot
use its certificate to impersonate another node.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from yarl import URL

from mufakat_server.common.net.peer_refusals import is_wrong_scheme, refusal_of
from mufakat_server.common.net.tls import Tls, names_of

from ..core.types import NodeId


@dataclass(frozen=True, slots=True)
class PeerTls:
    tls: Tls
    #: True if some nodes may not use TLS yet, so that plain connections are allowed too.
    is_optional: bool = False


class Endpoint:
    """The URL and TLS options for reaching one peer.

    Args:
        url: the plain URL, such as `http://127.0.0.1:18001`.
        tls: the TLS settings, or None for plain connections.
    """

    __slots__ = ("_is_encrypted", "_tls", "_url", "peer", "refusal")

    def __init__(self, peer: NodeId, url: str, tls: PeerTls | None) -> None:
        self.peer = peer
        self._url = url
        self._tls = tls
        self._is_encrypted = tls is not None
        #: Why the last attempt to connect failed although the peer is running, otherwise empty.
        self.refusal = ""

    @property
    def url(self) -> str:
        return self._url.replace("http:", "https:", 1) if self._is_encrypted else self._url

    @property
    def host(self) -> str:
        """The host in the form in which aiohttp passes it to a resolver."""
        return URL(self._url).raw_host or ""

    @property
    def options(self) -> dict[str, Any]:
        """The keyword arguments for an aiohttp request to the peer."""
        if self._tls is None or not self._is_encrypted:
            return {}
        return {"ssl": self._tls.tls.client, "server_hostname": self.peer}

    def note_failure(self, error: Exception) -> None:
        """Updates `refusal`. Call it before `maybe_toggle_tls`."""
        # If TLS is optional, a wrong scheme is no fault. The attempt with the other scheme shows the real one.
        if not (self._tls and self._tls.is_optional and is_wrong_scheme(error, is_encrypted=self._is_encrypted)):
            self.refusal = refusal_of(error, is_encrypted=self._is_encrypted)

    def maybe_toggle_tls(self) -> bool:
        """Switches between TLS and plain HTTP after a failed connection, if TLS is optional.

        Returns True after a failed TLS attempt: the caller should try plain HTTP immediately. Returns False after a
        failed plain attempt: the caller should pause, and its next attempt uses TLS again.
        """
        if self._tls is None or not self._tls.is_optional:
            return False
        self._is_encrypted = not self._is_encrypted
        return not self._is_encrypted


def is_named(certificate: Mapping[str, Any] | None, peer: NodeId) -> bool:
    """Returns True if the certificate (from `getpeercert`) contains the node id `peer`. Also returns True for None,
    which means a plain connection. The listener decides whether plain connections are allowed."""
    return certificate is None or peer.lower() in names_of(certificate)
