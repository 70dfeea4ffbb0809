"""What a refusal is called in Redis's protocol: our reasons on the left, its codes on the right.

Clients know the codes. `LOADING` says that the same request is worth another try; `READONLY`, that another node is to
be asked, and clients that use Sentinel look for it by themselves.
"""

from mufakat_server.common.api_error import ApiError
from mufakat_server.services.redis.replies import RedisError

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
    "not_an_integer": "ERR",
    "out_of_range": "ERR",
    "membership_refused": "ERR",
    "session_expired": "ERR",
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

_KNOWN_CODES = frozenset(
    {*CODES.values(), "EXECABORT", "NOPROTO", "NOQUORUM", "NOSCRIPT", "WRONGPASS", "WRONGTYPE"}
)


def from_api(error: ApiError) -> RedisError:
    """The same refusal for a client of Redis."""
    return RedisError(f"{CODES[error.reason]} {error.detail}")


def code_of(error: Exception) -> str:
    """The code of a refusal, for metrics: a script may make up any."""
    code = str(error).partition(" ")[0]
    return code if code in _KNOWN_CODES else "ERR"


def syntax_error() -> RedisError:
    return RedisError("ERR syntax error")


def not_an_integer() -> RedisError:
    return RedisError("ERR value is not an integer or out of range")
