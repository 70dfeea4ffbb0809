"""Writes keys to the cache with pipelines of `RESTORE`, and moves to another node if one fails.

A pipeline is sent again if its outcome is unknown. That is safe: a repeated `RESTORE` writes the same value, or
finds that the key exists.
"""

from typing import Any

from mufakat_server.services.protocols.redis.rdb.files import Record
from mufakat_server.services.protocols.redis.rdb.payloads import encode
from mufakat_server.services.tools.launcher.errors import ClusterError, NoCluster, reason

from .link import Endpoint, Link, Rejected, Words
from .target import PATIENCE_SECONDS, attempts
from .wording import shown_key

BATCH_KEYS_MAX, BATCH_BYTES_MAX = 1_000, 1 << 20
#: Time for one reply. A node needs about a second for each 100,000 elements of a value.
REPLY_SECONDS, REPLY_SECONDS_PER_BYTE = 30.0, 5e-6
#: The cluster has just responded over HTTP, so a failure of the first command means a wrong address.
FIRST_CONTACT_SECONDS = 3.0
#: The codes of the errors after which a command may succeed later, or at another node.
_TEMPORARY = ("LOADING", "READONLY", "TRYAGAIN", "NOQUORUM")


class Writer:
    def __init__(self, endpoints: list[Endpoint]) -> None:
        self._endpoints = endpoints
        self._link: Link | None = None
        #: The next pipeline is built while the node works on the one that was sent.
        self._next: list[Words] = []
        self._sent: list[Words] = []
        self._database, self._bytes = -1, 0

    def parameters(self, pattern: bytes) -> dict[str, str]:
        """Returns the reply to `CONFIG GET`."""
        self._sent = [(b"CONFIG", b"GET", pattern)]
        self._send()
        words = [word.decode() for word in self._confirm(FIRST_CONTACT_SECONDS)[0]]
        return dict(zip(words[::2], words[1::2], strict=True))

    def write(self, record: Record, *, replace: bool) -> None:
        if record.database != self._database:
            self._database = record.database
            self._next.append((b"SELECT", b"%d" % record.database))
        payload = encode(record.value)
        words = (b"RESTORE", record.key, b"%d" % (record.expires_at_ms or 0), payload, b"ABSTTL")
        self._next.append((*words, b"REPLACE") if replace else words)
        self._bytes += len(record.key) + len(payload)
        if len(self._next) >= BATCH_KEYS_MAX or self._bytes >= BATCH_BYTES_MAX:
            self._flush()

    def finish(self) -> None:
        """Returns when the cluster has acknowledged all keys."""
        self._flush()
        self._confirm()

    def close(self) -> None:
        if self._link is not None:
            self._link.close()
            self._link = None

    def _flush(self) -> None:
        self._confirm()
        self._sent, self._next, self._database, self._bytes = self._next, [], -1, 0
        self._send()

    def _send(self) -> None:
        """Sends the pipeline if a connection is open. After a failure, `_confirm` sends it again."""
        if self._link is not None:
            try:
                self._transmit(self._link)
            except OSError:
                self.close()

    def _transmit(self, link: Link) -> None:
        size = sum(len(word) for words in self._sent for word in words)
        link.socket.settimeout(REPLY_SECONDS + size * REPLY_SECONDS_PER_BYTE)
        link.send(self._sent)

    def _confirm(self, patience_seconds: float = PATIENCE_SECONDS) -> list[Any]:
        """Returns the replies to the pipeline that was sent, as soon as one node has accepted all of it."""
        if not self._sent:
            return []
        for _ in attempts(patience_seconds):
            endpoint = self._endpoints[0]
            try:
                if self._link is None:
                    self._link = Link(endpoint, REPLY_SECONDS)
                    self._transmit(self._link)
                replies = [_checked(words, self._link) for words in self._sent]
            except (OSError, Rejected) as error:
                problem = f"{endpoint}: {reason(error)}"
                self.close()
                self._endpoints = [*self._endpoints[1:], endpoint]
            else:
                self._sent = []
                return replies
        raise NoCluster(
            f"No cache node accepts Redis commands ({problem}). Check that this host reaches the addresses in "
            "MUFAKAT_REDIS_SITE, then repeat the command to resume."
        )


def _checked(words: Words, link: Link) -> Any:
    reply = link.receive()
    if not isinstance(reply, Rejected) or reply.code == "BUSYKEY":
        return reply
    if reply.code in _TEMPORARY:
        raise reply
    raise ClusterError(
        f"The cluster rejected {words[0].decode()} {shown_key(words[1])}: {str(reply).rstrip('.')}. "
        "Correct the cause, then repeat the command to resume."
    )
