"""Implements `redis.call`, which runs a Redis command for a script."""

from typing import Any

from ..notifications.command_events import announce_command
from ..resp.errors import wrong_arguments
from ..resp.replies import REDIS_VERSION, RedisError
from ..staging.changes import StagedChanges
from ..table import COMMANDS, Arguments, Command
from ..unsupported import unsupported_message

#: A script cannot call another script.
SCRIPTING = frozenset({b"EVAL", b"EVALSHA", b"EVAL_RO", b"EVALSHA_RO", b"SCRIPT"})


def call(staged: StagedChanges, words: Arguments, is_read_only: bool) -> Any:
    """Runs a command and returns its reply. A failed command raises `RedisError` and changes nothing."""
    name = words[0] = words[0].upper()
    command = COMMANDS.get(name)
    if command is None:
        hint = unsupported_message(name.decode("utf-8", "replace"))
        raise RedisError(f"ERR Unknown Redis command called from script{hint and f'. {hint}'}")
    if command.on_staged is None or name in SCRIPTING:
        return _call_without_keys(name, words[1:])
    if len(words) not in command.counts or command.subcommands is not None:
        _check(command, words)
    if command.right == "reader":
        return command.on_staged(staged, words)
    if is_read_only:
        raise RedisError("ERR Write commands are not allowed from read-only scripts.")
    if command.is_audited and staged.call is not None:
        staged.call.check_role(command.right, words, is_audited=True)
        # Audit the call without its outcome, which is not known yet: the script may run again before it commits.
        entry = staged.call.audit_entry(words, "called_by_script", staged.database)
        entry.write_sparsely(target=str(entry.request))
    before = staged.mark()
    try:
        reply = command.on_staged(staged, words)
        if staged.key_events:
            announce_command(staged, words, reply)
    except RedisError:
        staged.undo(before)
        raise
    return reply


def _call_without_keys(name: bytes, arguments: Arguments) -> Any:
    if name == b"PING":
        if len(arguments) > 1:
            raise wrong_arguments(name)
        return arguments[0] if arguments else "PONG"
    if name == b"INFO" and [section.lower() for section in arguments] == [b"server"]:
        # Scripts check the version with this call. The other fields describe the node that happens to run the script.
        return f"# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\n".encode()
    raise RedisError("ERR This Redis command is not allowed from script")


def _check(command: Command, words: Arguments) -> None:
    if command.subcommands is not None and len(words) > 1 and words[1].upper() not in command.subcommands:
        raise RedisError("ERR Unknown Redis command called from script")
    try:
        command.check(words)
    except RedisError:
        raise RedisError("ERR Wrong number of args calling Redis command from script") from None
