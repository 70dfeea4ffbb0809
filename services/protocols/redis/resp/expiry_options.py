"""Parses the expiry options of Redis commands, and converts between times to live and dates."""

from collections.abc import Mapping
from typing import Self

from mufakat_server.services.cache.replicated.line import Line

from .numbers import integer
from .replies import RedisError

#: Maximum time to live. Larger integers cannot be represented exactly as floats.
LONGEST_MS = 2**53

EXPIRIES = ("EX", "PX", "EXAT", "PXAT")


class StoredTtl(int):
    """The remaining milliseconds of a stored line. A key that is written with this time to live gets exactly the
    expiry of that line. A plain number would count from the write, so each `RENAME` would extend the expiry."""

    line: Line

    def __new__(cls, left_ms: int, line: Line) -> Self:
        ttl = super().__new__(cls, left_ms)
        ttl.line = line
        return ttl


def date_ms_of(ttl_ms: int, wall_ms: int) -> int:
    """Returns the Unix time at which a time to live ends. Prefers the date that was stored with the key."""
    stored_ms = ttl_ms.line.expiry_date_ms if isinstance(ttl_ms, StoredTtl) else None
    return wall_ms + ttl_ms if stored_ms is None else stored_ms


def ttl_ms_of(given: Mapping[str, bytes], wall_ms: int, command: str) -> int | None:
    """Returns the time to live that the options in `given` specify, or None if they have no expiry. Returns 0 for a
    time in the past. Raises `RedisError` if the time is invalid."""
    for name in EXPIRIES:
        if name in given:
            number = integer(given[name])
            ttl_ms = number * 1000 if name.startswith("EX") else number
            if not 0 < ttl_ms <= LONGEST_MS:
                raise RedisError(f"ERR invalid expire time in '{command}' command")
            return max(0, ttl_ms - wall_ms) if name.endswith("AT") else ttl_ms
    return None
