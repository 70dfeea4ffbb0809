"""Replicates the Lua scripts of Redis clients, so that `EVALSHA` works on every node and after a restart."""

from collections import OrderedDict
from collections.abc import Iterator
from hashlib import sha1
from typing import Any

#: Maximum memory for the scripts of a group. The oldest script is evicted first. Its clients then get `NOSCRIPT`,
#: as after a restart of Redis, and send the script again.
SCRIPTS_BYTES_MAX = 4 << 20
#: Memory overhead per script.
OVERHEAD_BYTES = 256
#: Loading this value instead of a script removes all scripts (`SCRIPT FLUSH`).
FLUSH = None


def digest_of(text: bytes) -> str:
    """Returns the SHA-1 digest that identifies a script in `EVALSHA`."""
    return sha1(text, usedforsecurity=False).hexdigest()


class Scripts:
    def __init__(self) -> None:
        self._texts: OrderedDict[str, bytes] = OrderedDict()
        self.counted_bytes = 0

    def get(self, digest: str) -> bytes | None:
        return self._texts.get(digest)

    def load(self, text: bytes | None) -> None:
        """Adds a script, or removes all scripts if `text` is `FLUSH`."""
        if text is FLUSH:
            self._texts.clear()
            self.counted_bytes = 0
            return
        digest = digest_of(text)
        if digest not in self._texts:
            self._texts[digest] = text
            self.counted_bytes += len(text) + OVERHEAD_BYTES
        while self.counted_bytes > SCRIPTS_BYTES_MAX:
            _, removed = self._texts.popitem(last=False)
            self.counted_bytes -= len(removed) + OVERHEAD_BYTES

    def rows(self) -> Iterator[list[Any]]:
        return (["script", text] for text in tuple(self._texts.values()))
