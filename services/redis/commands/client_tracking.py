"""Implements the commands for client-side caching: `CLIENT TRACKING`, `CACHING`, `TRACKINGINFO` and `GETREDIR`."""

from collections.abc import Callable
from itertools import permutations
from typing import Any

from mufakat_server.services.cache.request_limits import limits_of
from mufakat_server.services.redis.errors import syntax_error, text_of
from mufakat_server.services.redis.replies import OK, RedisError
from mufakat_server.services.redis.session import Session
from mufakat_server.services.redis.table import Arguments
from mufakat_server.services.redis.tracking import TrackedClient, Tracking

#: Maximum number of `BCAST` prefixes per client.
PREFIXES_MAX = 100


def track(session: Session, arguments: Arguments) -> Any:
    flags, prefixes = _options(arguments[1:])
    switch = arguments[0].upper()
    if switch == b"OFF":
        forget(session)
        return OK
    if switch != b"ON":
        raise syntax_error()
    if session.protocol != 3:
        raise RedisError("ERR CLIENT TRACKING requires RESP3; send HELLO 3 first")
    tracked = session.tracked or TrackedClient(session.connection.push_soon)
    context = session.call.context
    bytes_max = max(limits_of(context).key_bytes, PREFIXES_MAX * context.settings.name_bytes_max)
    if sum(map(len, (*tracked.prefixes, *prefixes))) > bytes_max:
        raise RedisError(f"ERR together the prefixes exceed {bytes_max} bytes (raise MUFAKAT_NAME_BYTES_MAX)")
    choice = _choice(flags)
    _check(tracked if session.tracked else None, flags, choice, prefixes)
    if b"BCAST" in flags:
        prefixes = prefixes or [*session.call.key_prefixes]
    for prefix in prefixes:
        session.call.check_key(prefix)
    context.parts[Tracking].begin(tracked, tuple(dict.fromkeys((*tracked.prefixes, *prefixes))))
    tracked.choice, tracked.skips_own = choice, b"NOLOOP" in flags
    session.tracked = tracked
    return OK


def forget(session: Session) -> None:
    if session.tracked is not None:
        session.call.context.parts[Tracking].end(session.tracked)
        session.tracked = None


def _options(words: Arguments) -> tuple[set[bytes], list[bytes]]:
    """Parses the options of `CLIENT TRACKING`. Returns the flags in upper case, and the prefixes."""
    flags: set[bytes] = set()
    prefixes: list[bytes] = []
    rest = iter(words)
    for word in rest:
        name = word.upper()
        value = next(rest, None) if name in (b"PREFIX", b"REDIRECT") else b""
        if value is None or name not in (b"PREFIX", b"REDIRECT", b"BCAST", b"OPTIN", b"OPTOUT", b"NOLOOP"):
            raise syntax_error()
        if name == b"REDIRECT":
            raise RedisError("ERR REDIRECT is not supported; use RESP3 (HELLO 3) to get invalidations directly")
        if name != b"PREFIX":
            flags.add(name)
        elif len(prefixes) == PREFIXES_MAX:
            raise RedisError(f"ERR at most {PREFIXES_MAX} prefixes are allowed")
        else:
            prefixes.append(value)
    return flags, prefixes


def _choice(flags: set[bytes]) -> str:
    if {b"OPTIN", b"OPTOUT"} <= flags:
        raise RedisError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    return "optin" if b"OPTIN" in flags else "optout" if b"OPTOUT" in flags else ""


def _check(before: TrackedClient | None, flags: set[bytes], choice: str, prefixes: list[bytes]) -> None:
    """Raises `RedisError` if the options conflict with each other or with the client's current tracking mode."""
    is_broadcast = b"BCAST" in flags
    if prefixes and not is_broadcast:
        raise RedisError("ERR PREFIX option requires BCAST mode to be enabled")
    if is_broadcast and choice:
        raise RedisError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    kept = () if before is None else before.prefixes
    if before is not None and bool(kept) != is_broadcast:
        mode = "BCAST mode on/off"
    elif before is not None and before.choice and choice and before.choice != choice:
        mode = "OPTIN/OPTOUT mode"
    else:
        mode = ""
    if mode:
        raise RedisError(
            f"ERR You can't switch {mode} before disabling tracking for this client, and then re-enabling it with a "
            "different mode."
        )
    if len(kept) + len(prefixes) > PREFIXES_MAX:
        raise RedisError(f"ERR at most {PREFIXES_MAX} prefixes are allowed")
    for one, other in permutations((*kept, *prefixes), 2):
        if one.startswith(other):
            raise RedisError(
                f"ERR Prefix '{text_of(one)}' overlaps with an existing prefix '{text_of(other)}'. Prefixes for a "
                "single client must not overlap."
            )


def choose(session: Session, arguments: Arguments) -> Any:
    tracked = session.tracked
    if tracked is None:
        raise RedisError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode "
            "enabled"
        )
    value = arguments[0].upper()
    if value not in (b"YES", b"NO"):
        raise syntax_error()
    needed = "optin" if value == b"YES" else "optout"
    if tracked.choice != needed:
        raise RedisError(
            f"ERR CLIENT CACHING {value.decode()} is only valid when tracking is enabled in {needed.upper()} mode."
        )
    tracked.is_next_overridden = True
    return OK


def describe(session: Session, arguments: Arguments) -> Any:
    tracked = session.tracked
    if tracked is None:
        return {b"flags": [b"off"], b"redirect": -1, b"prefixes": []}
    flags = {
        b"on": True,
        b"bcast": bool(tracked.prefixes),
        b"optin": tracked.choice == "optin",
        b"optout": tracked.choice == "optout",
        b"caching-yes": tracked.is_next_overridden and tracked.choice == "optin",
        b"caching-no": tracked.is_next_overridden and tracked.choice == "optout",
        b"noloop": tracked.skips_own,
    }
    return {
        b"flags": [name for name, is_set in flags.items() if is_set],
        b"redirect": 0,
        b"prefixes": [prefix for prefix in tracked.prefixes if prefix],
    }


def redirection(session: Session, arguments: Arguments) -> Any:
    return -1 if session.tracked is None else 0


#: Handlers by `CLIENT` subcommand.
TRACKING_SUBCOMMANDS: dict[bytes, Callable[[Session, Arguments], Any]] = {
    b"TRACKING": track,
    b"CACHING": choose,
    b"TRACKINGINFO": describe,
    b"GETREDIR": redirection,
}
