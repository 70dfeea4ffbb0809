"""Parses the expiry options of Redis commands."""

from collections.abc import Mapping

from mufakat_server.services.redis.numbers import integer
from mufakat_server.services.redis.replies import RedisError

#: Maximum time to live. Larger integers cannot be represented exactly as floats.
LONGEST_MS = 2**53

EXPIRIES = ("EX", "PX", "EXAT", "PXAT")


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
