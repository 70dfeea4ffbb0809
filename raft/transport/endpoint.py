"""The way to one peer: plain, or by TLS with certificates that name the nodes.

The rule of the file: with TLS a peer hears the cluster secret only once its certificate has named the node that is
meant, and is heard only under a name that its certificate has. So a node's certificate speaks for no other one.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from mufakat_server.common.tls import Tls, names_of
from mufakat_server.raft.core.types import NodeId


@dataclass(frozen=True, slots=True)
class PeerTls:
    """How the nodes of a cluster speak TLS."""

    tls: Tls
    #: Some of them may not do so yet.
    is_optional: bool = False


class Way:
    """The way to one peer at one address.

    Args:
        url: such as `http://127.0.0.1:18001`.
        tls: None: nothing is encrypted.
    """

    __slots__ = ("_is_encrypted", "_peer", "_tls", "_url")

    def __init__(self, peer: NodeId, url: str, tls: PeerTls | None) -> None:
        self._peer = peer
        self._url = url
        self._tls = tls
        self._is_encrypted = tls is not None

    @property
    def url(self) -> str:
        return self._url.replace("http:", "https:", 1) if self._is_encrypted else self._url

    @property
    def options(self) -> dict[str, Any]:
        """What a request on this way is made with."""
        if self._tls is None or not self._is_encrypted:
            return {}
        return {"ssl": self._tls.tls.client, "server_hostname": self._peer}

    def maybe_change(self) -> bool:
        """The peer could not be reached: try it the other way next, as long as it may not speak TLS yet.

        Returns:
            Whether to do so at once. That is only where it was tried by TLS: a peer that was away is so asked by TLS
            first when it is back.
        """
        if self._tls is None or not self._tls.is_optional:
            return False
        self._is_encrypted = not self._is_encrypted
        return not self._is_encrypted


def is_named(certificate: Mapping[str, Any] | None, peer: NodeId) -> bool:
    """Whether this certificate, as `ssl` shows it, is that of `peer`. None: the connection is not encrypted, which is
    the listener's to allow."""
    return certificate is None or peer.lower() in names_of(certificate)
