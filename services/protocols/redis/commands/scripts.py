"""Implements the scripting commands, and `TIME` and `ECHO`, which scripts can call."""

from typing import Any

from mufakat_server.services.cache.replicated.tables.scripts import digest_of

from ..resp.numbers import integer
from ..resp.replies import OK, RedisError
from ..scripts.lua import ScriptRejected
from ..scripts.permission import check_lua
from ..scripts.symfony import find_replacement
from ..staging.changes import StagedChanges
from ..table import NO_KEYS, Arguments, data

_SCRIPT = {b"LOAD": 3, b"EXISTS": -3, b"FLUSH": -2, b"KILL": 2, b"HELP": 2}
_HELP = (
    "SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "EXISTS <sha1> [<sha1> ...]",
    "    Return information about the existence of the scripts in the script cache.",
    "FLUSH [ASYNC|SYNC]",
    "    Flush the Lua scripts cache of all nodes.",
    "KILL",
    "    Kill the currently executing Lua script. It changes nothing.",
    "LOAD <script>",
    "    Load a script into the scripts cache without executing it.",
)


@data("time", 1, NO_KEYS)
def time(staged: StagedChanges, arguments: Arguments) -> Any:
    seconds, ms = divmod(staged.wall_ms, 1000)
    return [b"%d" % seconds, b"%d" % (ms * 1000)]


@data("echo", 2, NO_KEYS)
def echo(staged: StagedChanges, arguments: Arguments) -> Any:
    return arguments[1]


@data("eval", -3, NO_KEYS, writes=True)
@data("evalsha", -3, NO_KEYS, writes=True)
@data("eval_ro", -3, NO_KEYS)
@data("evalsha_ro", -3, NO_KEYS)
def evaluate(staged: StagedChanges, arguments: Arguments) -> Any:
    if staged.call is not None:
        check_lua(staged.call)
    name = arguments[0].upper()
    is_read_only = name.endswith(b"_RO")
    keys_count = integer(arguments[2])
    rest = arguments[3:]
    if keys_count < 0:
        raise RedisError("ERR Number of keys can't be negative")
    if keys_count > len(rest):
        raise RedisError("ERR Number of keys can't be greater than number of args")
    keys, others = rest[:keys_count], rest[keys_count:]
    if name.startswith(b"EVALSHA"):
        return _run(staged, None, arguments[1].decode("latin-1").lower(), keys, others, is_read_only)
    text, digest = arguments[1], digest_of(arguments[1])
    if is_read_only:
        # A read-only script is not added to the script cache, because that would change replicated state.
        return _run(staged, text, digest, keys, others, is_read_only)
    try:
        reply = _run(staged, text, digest, keys, others, is_read_only)
    except RedisError as error:
        # As in Redis, a valid script is stored even if its run fails. Clients send only the digest next time.
        if not isinstance(error, ScriptRejected):
            staged.load_script(text)
        raise
    staged.load_script(text)
    return reply


def _run(
    staged: StagedChanges, text: bytes | None, digest: str, keys: Arguments, others: Arguments, is_read_only: bool
) -> Any:
    replaced = find_replacement(digest)
    if replaced is None:
        text = staged.script(digest) if text is None else text
        if text is None:
            raise RedisError("NOSCRIPT No matching script. Please use EVAL.")
        replaced = find_replacement(digest, text)
        if replaced is None:
            database = staged.database
            try:
                return staged.interpreter.run(staged, text, digest, keys, others, is_read_only=is_read_only)
            finally:
                # The script may have called `SELECT`.
                staged.database = database
    before = staged.mark()
    reply = replaced(staged, keys, others)
    if is_read_only and staged.mark() != before:
        raise RedisError("ERR Write commands are not allowed from read-only scripts.")
    return reply


def _is_there(staged: StagedChanges, digest: str) -> bool:
    return find_replacement(digest) is not None or staged.script(digest) is not None


def _load(staged: StagedChanges, text: bytes) -> bytes:
    if staged.call is not None:
        check_lua(staged.call)
    if find_replacement(digest_of(text), text) is None:
        staged.interpreter.check(staged, text)
    return staged.load_script(text).encode()


@data("script", -2, NO_KEYS, writes=True, subcommands=_SCRIPT)
def script(staged: StagedChanges, arguments: Arguments) -> Any:
    subcommand, rest = arguments[1].upper(), arguments[2:]
    if subcommand == b"LOAD":
        return _load(staged, rest[0])
    if subcommand == b"EXISTS":
        return [int(_is_there(staged, digest.decode("latin-1").lower())) for digest in rest]
    if subcommand == b"FLUSH":
        if [word.upper() for word in rest] not in ([], [b"SYNC"], [b"ASYNC"]):
            raise RedisError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
        if staged.call is not None:
            staged.call.check_unlimited("SCRIPT FLUSH, which affects all clients")
        staged.flush_scripts()
        return OK
    if subcommand == b"KILL":
        raise RedisError("NOTBUSY No scripts in execution right now.")
    return list(_HELP)
