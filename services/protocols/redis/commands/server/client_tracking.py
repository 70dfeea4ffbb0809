"""Implements the commands for client-side caching: `CLIENT TRACKING`, `CACHING`, `TRACKINGINFO` and `GETREDIR`."""

from collections.abc import Callable
from itertools import permutations
from typing import Any

from mufakat_server.services.cache.request_limits import limits_of

from ...client_state.tracking import TrackedClient
from ...parts import local_redis
from ...pubsub.tracking_redirect import Redirection
from ...resp.errors import syntax_error, text_of
from ...resp.numbers import integer
from ...resp.replies import OK, RedisError
from ...session import Session
from ...table import Arguments

#: Maximum number of `BCAST` prefixes per client.
PREFIXES_MAX = 100


def track(session: Session, arguments: Arguments) -> Any:
    flags, prefixes, target = _options(session, arguments[1:])
    switch = arguments[0].upper()
    if switch == b"OFF":
        _end(session)
        return OK
    if switch != b"ON":
        raise syntax_error()
    if session.protocol != 3 and target is None:
        raise RedisError("ERR CLIENT TRACKING requires RESP3 or REDIRECT; send HELLO 3 first")
    tracked = session.tracked or TrackedClient(session.connection)
    context = session.call.context
    bytes_max = max(limits_of(context).key_bytes, PREFIXES_MAX * context.settings.name_bytes_max)
    if sum(map(len, (*tracked.prefixes, *prefixes))) > bytes_max:
        raise RedisError(f"ERR together the prefixes exceed {bytes_max} bytes (raise MUFAKAT_NAME_BYTES_MAX)")
    choice = _choice(flags)
    _check(tracked if session.tracked else None, flags, choice, prefixes)
    for prefix in prefixes:
        session.call.check_key(prefix)
    if b"BCAST" in flags:
        # The empty prefix covers the keys of whichever token the client has when a key changes.
        prefixes = prefixes or [b""]
    tracked.token_prefixes = session.call.key_prefixes
    local_redis(context).tracking.begin(tracked, tuple(dict.fromkeys((*tracked.prefixes, *prefixes))))
    tracked.choice, tracked.skips_own = choice, b"NOLOOP" in flags
    session.tracked = tracked
    _redirect(session, tracked, target)
    return OK


def _redirect(session: Session, tracked: TrackedClient, target: Session | None) -> None:
    """Sends the client's further invalidations to `target`, or to the client itself if that is None."""
    before = _redirection_of(session)
    if target is (before and before.target):
        return
    tracked.receiver = session.connection if target is None else Redirection(session, tracked, target)
    # The new receiver must make up for the invalidations that the old one has not got.
    if tracked.take_message() is not None or (before is not None and before.is_broken):
        tracked.on_lost()


def _redirection_of(session: Session) -> Redirection | None:
    receiver = None if session.tracked is None else session.tracked.receiver
    return receiver if isinstance(receiver, Redirection) else None


def on_resp2(session: Session) -> None:
    """Ends tracking unless it is redirected, because RESP2 has no push messages."""
    if _redirection_of(session) is None:
        _end(session)


def forget(session: Session) -> None:
    """Ends tracking because the connection closes or is reset."""
    if (redirected := _redirection_of(session)) is not None:
        redirected.abandon()
    _end(session)


def _end(session: Session) -> None:
    if session.tracked is not None:
        session.tracking.end(session.tracked)
        session.tracked = None


def _options(session: Session, words: Arguments) -> tuple[set[bytes], list[bytes], Session | None]:
    """Parses the options of `CLIENT TRACKING`. Returns the flags in upper case, the prefixes, and the client that
    `REDIRECT` names."""
    target = None
    flags: set[bytes] = set()
    prefixes: list[bytes] = []
    rest = iter(words)
    for word in rest:
        name = word.upper()
        value = next(rest, None) if name in (b"PREFIX", b"REDIRECT") else b""
        if value is None or name not in (b"PREFIX", b"REDIRECT", b"BCAST", b"OPTIN", b"OPTOUT", b"NOLOOP"):
            raise syntax_error()
        if name == b"REDIRECT":
            if target is not None:
                raise RedisError("ERR A client can only redirect to a single other client")
            target = _target(session, integer(value))
        elif name != b"PREFIX":
            flags.add(name)
        elif len(prefixes) == PREFIXES_MAX:
            raise RedisError(f"ERR at most {PREFIXES_MAX} prefixes are allowed; use fewer, shorter prefixes")
        else:
            prefixes.append(value)
    return flags, prefixes, target


def _target(session: Session, client_id: int) -> Session:
    """Returns the client with this id. It must have the same token, because invalidations reveal key names."""
    sessions = local_redis(session.call.context).sessions
    for each in sessions:
        if each.id == client_id and each.call.token == session.call.token:
            return each
    raise RedisError("ERR The client ID you want redirect to does not exist")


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
        raise RedisError(f"ERR at most {PREFIXES_MAX} prefixes are allowed; use fewer, shorter prefixes")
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
    redirected = _redirection_of(session)
    prefixes = tracked.token_prefixes if b"" in tracked.prefixes else tracked.prefixes
    flags = {
        b"on": True,
        b"bcast": bool(tracked.prefixes),
        b"optin": tracked.choice == "optin",
        b"optout": tracked.choice == "optout",
        b"caching-yes": tracked.is_next_overridden and tracked.choice == "optin",
        b"caching-no": tracked.is_next_overridden and tracked.choice == "optout",
        b"noloop": tracked.skips_own,
        b"broken_redirect": redirected is not None and redirected.is_broken,
    }
    return {
        b"flags": [name for name, is_set in flags.items() if is_set],
        b"redirect": redirection(session, []),
        b"prefixes": [prefix for prefix in prefixes if prefix],
    }


def redirection(session: Session, arguments: Arguments) -> int:
    """Returns the id of the client that gets the invalidations: 0 for the client itself, -1 without tracking."""
    if (redirected := _redirection_of(session)) is not None:
        return redirected.target.id
    return -1 if session.tracked is None else 0


#: Handlers by `CLIENT` subcommand.
TRACKING_SUBCOMMANDS: dict[bytes, Callable[[Session, Arguments], Any]] = {
    b"TRACKING": track,
    b"CACHING": choose,
    b"TRACKINGINFO": describe,
    b"GETREDIR": redirection,
}
