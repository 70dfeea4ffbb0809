"""Emulates the Lua scripts of the read-write lock in Symfony, a PHP framework.

Each script is recognized by its digest, and a function of this module runs instead. The original scripts store the
holders' expiry times in a sorted set, so a node would compare its clock with times from another node's clock. Here, a
lock is one JSON value: `{"is_exclusive": false, "holders": {"A": 0, "B": 2000}}`.

Each holder is identified by a token. The key expires with its last holder, here A. The numbers are relative to that
time: B expires 2000 ms earlier. Absolute times would depend on a node's estimate of the current time, and a wrong
estimate could end a lock early. The key's expiry time is exact, because the state machine sets it.
"""

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Any

import msgspec

from mufakat_server.common.json import encode
from mufakat_server.services.cache.replicated.tables.scripts import digest_of

from ..resp.expiry_options import ttl_ms_of
from ..resp.replies import RedisError
from ..staging.changes import StagedChanges

#: A replacement for a script. It takes the script's keys and arguments, and returns 1 on success or else None.
Replacement = Callable[[StagedChanges, list[bytes], list[bytes]], Any]

#: All of Symfony's scripts are shorter than this, so the text of a longer script is not examined.
REPLACED_BYTES_MAX = 4096

#: Lua tokens: comments and whitespace, quoted strings, words, and other single characters.
_PIECE = re.compile(
    rb"""--\[(?P<level>=*)\[.*?\](?P=level)\]|--[^\n]*|\s+
    |(?P<quote>["'])(?P<text>(?:\\.|(?!(?P=quote)).)*)(?P=quote)
    |(?P<other>\w+|.)""",
    re.DOTALL | re.VERBOSE,
)


class _Lock(msgspec.Struct, forbid_unknown_fields=True):
    """The value of a lock. After `_read`, `holders` maps each token to its remaining milliseconds.

    The cache recognizes a lock with many holders by its first field (`eviction_policies.SHARED_LOCK_PREFIX`).
    """

    is_exclusive: bool = False
    holders: dict[str, int] = msgspec.field(default_factory=dict)


_decode = msgspec.json.Decoder(_Lock).decode


def _read(staged: StagedChanges, key: bytes) -> _Lock | None:
    """Returns the lock with its unexpired holders, or None if the key's value is not a lock."""
    stored = staged.stored(key)
    if stored is None:
        return _Lock()
    if not isinstance(stored, bytes):
        return None
    try:
        lock = _decode(stored)
    except msgspec.DecodeError:
        return None
    left_ms = staged.ttl_ms(key) or 0
    lock.holders = {token: left_ms - early_ms for token, early_ms in lock.holders.items() if early_ms < left_ms}
    return lock


def _write(staged: StagedChanges, key: bytes, lock: _Lock) -> int:
    if not lock.holders:
        staged.remove(key)
        return 1
    last_ms = max(lock.holders.values())
    early_ms = {token: last_ms - left_ms for token, left_ms in lock.holders.items()}
    staged.store(key, encode(_Lock(lock.is_exclusive, early_ms)), last_ms, is_pinned=True)
    return 1


def _hold(staged: StagedChanges, key: bytes, arguments: list[bytes], lock: _Lock) -> int:
    ttl_ms = ttl_ms_of({"PX": arguments[2]}, staged.wall_ms, "set")
    assert ttl_ms is not None, "an option was given"
    lock.holders[_token(arguments[1])] = ttl_ms
    return _write(staged, key, lock)


def _token(argument: bytes) -> str:
    return argument.decode("utf-8", "backslashreplace")


def lock_to_write(staged: StagedChanges, keys: list[bytes], arguments: list[bytes]) -> Any:
    """Acquires the lock for writing, unless another token holds it."""
    lock = _read(staged, keys[0])
    if lock is None or lock.holders.keys() - {_token(arguments[1])}:
        return None
    lock.is_exclusive = True
    return _hold(staged, keys[0], arguments, lock)


def lock_to_read(staged: StagedChanges, keys: list[bytes], arguments: list[bytes]) -> Any:
    """Acquires the lock for reading, unless another token holds it for writing."""
    lock = _read(staged, keys[0])
    if lock is None or (lock.is_exclusive and lock.holders.keys() - {_token(arguments[1])}):
        return None
    lock.is_exclusive = False
    return _hold(staged, keys[0], arguments, lock)


def renew(staged: StagedChanges, keys: list[bytes], arguments: list[bytes]) -> Any:
    """Sets the remaining time of the token, if it holds the lock."""
    lock = _read(staged, keys[0])
    if lock is None or _token(arguments[1]) not in lock.holders:
        return None
    return _hold(staged, keys[0], arguments, lock)


def release(staged: StagedChanges, keys: list[bytes], arguments: list[bytes]) -> Any:
    """Releases the lock, if the token holds it."""
    lock = _read(staged, keys[0])
    if lock is None or lock.holders.pop(_token(arguments[0]), None) is None:
        return None
    lock.is_exclusive = False
    return _write(staged, keys[0], lock)


def is_held(staged: StagedChanges, keys: list[bytes], arguments: list[bytes]) -> Any:
    """Returns 1 if the token holds the lock, otherwise None."""
    lock = _read(staged, keys[0])
    return 1 if lock is not None and _token(arguments[1]) in lock.holders else None


def has_time(staged: StagedChanges, keys: list[bytes], arguments: list[bytes]) -> int:
    """Replaces the script with which Symfony tests whether scripts can use `TIME`. Always returns 1 (yes)."""
    return 1


#: Digest -> (replacement, minimum number of keys, minimum number of arguments). Each script has two rows. The first
#: has the digest of the script with its formatting ignored, the second the digest of Symfony's exact text.
_REPLACED: dict[str, tuple[Replacement, int, int]] = {
    "3f24c9fd8fd29d43ea8bf1dd2a430e035fd860fa": (lock_to_write, 1, 3),
    "6fdee501a3714553b74c0d67687b921b90b05d18": (lock_to_write, 1, 3),
    "563821ef4830276d40ebecb6e9d04eaef61ef190": (lock_to_read, 1, 3),
    "b5745b5be27d9033eb5d3eb254df2faf502b88df": (lock_to_read, 1, 3),
    "692ddf0c8cf3f382cb5957ee961dbce086af54d6": (renew, 1, 3),
    "63be12a3515941092212f15c08327d60916de9fa": (renew, 1, 3),
    "61cb6fffffa80f1fb2b7cdfac257631754575281": (release, 1, 1),
    "a70f7f5087a0cb2c2c9ca50d1f64e234c2628f0c": (release, 1, 1),
    "f4a5fb966b0a13abbd334e74aa6a62d6a0c07ce3": (is_held, 1, 2),
    "3b6bdbbe16f821f49177b16c7707f331f015a779": (is_held, 1, 2),
    "1c96fa3e6a00fc829c407ffde9cccb3041f2e4dd": (has_time, 0, 0),
    "c481d49b4a48e48a9eeacd5d51655b5fcbb19925": (has_time, 0, 0),
}


def find_replacement(digest: str, text: bytes | None = None) -> Replacement | None:
    """Returns the function that replaces a script, or None."""
    found = _REPLACED.get(digest)
    if found is None and text is not None and len(text) <= REPLACED_BYTES_MAX:
        found = _REPLACED.get(plain_digest_of(text))
    if found is None:
        return None
    run, keys_min, arguments_min = found

    def check_and_run(staged: StagedChanges, keys: list[bytes], arguments: list[bytes]) -> Any:
        if len(keys) < keys_min or len(arguments) < arguments_min:
            raise RedisError(f"ERR this script needs at least {keys_min} key(s) and {arguments_min} argument(s)")
        return run(staged, keys, arguments)

    return check_and_run


@lru_cache(256)
def plain_digest_of(text: bytes) -> str:
    """Returns a digest of a script that ignores comments, whitespace and the kind of quotes."""
    pieces: list[bytes] = []
    for piece in _PIECE.finditer(text[:REPLACED_BYTES_MAX]):
        if piece["quote"]:
            pieces.append(b'"%b"' % piece["text"])
        elif piece["other"]:
            pieces.append(piece["other"])
    return digest_of(b" ".join(pieces))
