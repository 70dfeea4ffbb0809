"""When a value ends, as Redis' options say it."""

from collections.abc import Mapping

from mufakat_server.services.redis.numbers import integer
from mufakat_server.services.redis.replies import RedisError

#: Longest time to live, in milliseconds: beyond it a number is not a whole one everywhere.
LONGEST_MS = 2**53

#: Options with a time: seconds or milliseconds from now, seconds or milliseconds since 1970.
EXPIRIES = ("EX", "PX", "EXAT", "PXAT")


def ttl_ms_of(given: Mapping[str, bytes], wall_ms: int, command: str) -> int | None:
    """The time to live that one of these options asks for, 0 for a moment that is over; None where none does.

    Raises:
        RedisError: it is no time.
    """
    for name in EXPIRIES:
        if name in given:
            number = integer(given[name])
            ttl_ms = number * 1000 if name.startswith("EX") else number
            if not 0 < ttl_ms <= LONGEST_MS:
                raise RedisError(f"ERR invalid expire time in '{command}' command")
            return max(0, ttl_ms - wall_ms) if name.endswith("AT") else ttl_ms
    return None
