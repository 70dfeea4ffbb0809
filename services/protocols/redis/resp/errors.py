"""Maps the `reason` of an API error to a Redis error code.

Client libraries act on these codes. After `LOADING` they retry the request. After `READONLY` they must switch to
another node, which Sentinel clients do automatically. For these errors, libraries look only at the code, so the rest
of the message may differ from the message in Redis.
"""

from collections.abc import Mapping

from mufakat_server.common.api_error import ApiError

from .replies import RedisError

CODES = {
    "bad_request": "ERR",
    "unauthenticated": "NOAUTH",
    "forbidden": "NOPERM",
    "no_such_route": "ERR",
    "method_not_allowed": "ERR",
    "too_slow": "ERR",
    "deadlock": "ERR",
    "fenced": "ERR",
    "version_mismatch": "TRYAGAIN",
    "lease_lost": "ERR",
    "no_such_batch": "ERR",
    "batch_closed": "ERR",
    "batch_cancelled": "ERR",
    "not_an_integer": "ERR",
    "out_of_range": "ERR",
    "membership_refused": "ERR",
    "restore_refused": "ERR",
    "transfer_failed": "ERR",
    "too_large": "ERR",
    "unsupported_media_type": "ERR",
    "idempotency_key_reused": "ERR",
    "overloaded": "TRYAGAIN",
    "quota": "OOM",
    "cancelled": "ERR",
    "internal": "ERR",
    "no_leader": "LOADING",
    "no_quorum": "LOADING",
    "storage_failed": "READONLY",
    "stopping": "READONLY",
    "unreachable": "LOADING",
    "not_ready": "LOADING",
    "outcome_unknown": "ERR",
}

_KNOWN_CODES = frozenset(CODES.values()).union(
    ["BUSYGROUP", "BUSYKEY", "EXECABORT", "NOGROUP", "NOPROTO", "NOQUORUM", "NOSCRIPT"],
    ["INVALIDOBJ", "UNBLOCKED", "WRONGPASS", "WRONGTYPE"],
)


class WrongArity(RedisError):
    """The table of commands has rejected the number of arguments, so the command has not run."""


class Unblocked(Exception):
    """`CLIENT UNBLOCK` has ended a blocking command. The client gets the reply for a timeout."""


def from_api(error: ApiError) -> RedisError:
    return RedisError(f"{CODES[error.reason]} {error.detail}")


def code_of(error: RedisError) -> str:
    """Returns the error code for metrics. Unknown codes count as `ERR`, so scripts cannot create new labels."""
    return error.prefix if error.prefix in _KNOWN_CODES else "ERR"


def syntax_error() -> RedisError:
    return RedisError("ERR syntax error")


def not_an_integer() -> RedisError:
    return RedisError("ERR value is not an integer or out of range")


def wrong_type() -> RedisError:
    return RedisError("WRONGTYPE Operation against a key holding the wrong kind of value")


def text_of(word: bytes) -> str:
    """Decodes and shortens a command argument, so that an error message can quote it."""
    return word[:128].decode("utf-8", "replace")


def wrong_arguments(name: bytes, kind: type[RedisError] = RedisError) -> RedisError:
    return kind(f"ERR wrong number of arguments for '{text_of(name).lower()}' command")


def unknown_subcommand(arguments: list[bytes], problem: str = "unknown subcommand") -> RedisError:
    return RedisError(f"ERR {problem} '{text_of(arguments[1])}'. Try {text_of(arguments[0]).upper()} HELP.")


def misused_subcommand(arguments: list[bytes]) -> RedisError:
    return unknown_subcommand(arguments, "unknown subcommand or wrong number of arguments for")


def check_subcommand(arguments: list[bytes], arities: Mapping[bytes, int]) -> None:
    """Raises `RedisError` for an unknown subcommand or a wrong argument count. An arity of -3 means at least 3."""
    subcommand = arguments[1].upper()
    arity = arities.get(subcommand)
    if arity is None:
        raise unknown_subcommand(arguments)
    if len(arguments) < -arity if arity < 0 else len(arguments) != arity:
        raise wrong_arguments(b"%b|%b" % (arguments[0], subcommand), WrongArity)


def help_of(name: str, subcommands: Mapping[bytes, int]) -> list[str]:
    """Returns the reply to the `HELP` subcommand: a list of all subcommands."""
    return [f"{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", *map(bytes.decode, subcommands)]
