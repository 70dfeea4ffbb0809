"""Defines the record of one staged change, and the errors with which `StagedChanges` stops a command."""

from typing import NamedTuple

from msgspec import Struct

from mufakat_server.services.cache.replicated.commands import KEEP_EXPIRY

from ..resp.replies import RedisError
from .drafts import Draft


class StagedChange(Struct, frozen=True, gc=False):
    #: None removes the key, and `KEEP_VALUE` changes only its expiry.
    value: bytes | Draft | None
    #: None means no expiry. May be `KEEP_EXPIRY`.
    ttl_ms: int | None = None
    tags: tuple[str, ...] = ()
    is_pinned: bool = False
    #: How the key is removed: None for a plain deletion, `TRANSIENT` or `MOVED`.
    removal: int | None = None
    #: True if the key is written because it was missing, as a lock is.
    is_claim: bool = False

    def stays_pinned(self, ttl_ms: int | None) -> bool:
        """Returns True if the key is pinned and stays so with this time to live. Removing an expiry unpins a key."""
        return self.is_pinned and (ttl_ms is not None or self.ttl_ms in (None, KEEP_EXPIRY))


class Listing(NamedTuple):
    """The keys that a command has listed or counted."""

    database: int
    prefixes: tuple[bytes, ...]
    pattern: bytes


class RowNotRead(Exception):
    """A command needs a row or an expiry time that its view of the keys cannot provide."""


class TooMuchWork(RedisError):
    """A limit is exceeded. The error ends the whole transaction or script, so that it is never applied in part."""
