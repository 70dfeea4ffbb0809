"""Finds, at the leader, the replies that may grant or extend a lock. Only these are corrected if they are late.

Clients do not declare their locks. A reply counts if its command has read a key and has written it with a time to
live, and if no data is lost without that reply:

- Commands such as `SET NX` and `PEXPIRE` reply only with a status. In a transaction, each of them counts by itself.
- A script counts if it returns a status. Its correction is an error, which makes client libraries discard the whole
  transaction. So beside other data, it counts only if it has written a known lock.
- A script with another result, such as a fencing token, counts if it has written a known lock. It does not count
  if it has also changed a collection or removed a key, because the result may then be the only copy of a job.
  A result of numbers still counts if that collection is the lock itself.

A key that the same script or transaction has incremented is a counter, and no lock.
"""

from collections.abc import Collection, Container, Iterator
from typing import NamedTuple

from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.replicated.commands import KEEP_EXPIRY
from mufakat_server.services.cache.replicated.eviction_policies import LOCK

from ..staging.changes import StagedChanges
from ..table import Arguments
from .messages import Expiring

#: Only this many keys of a script, and this many lock commands of a transaction, are examined.
EXAMINED_MAX = 500

_SCRIPTS = frozenset({b"EVAL", b"EVALSHA"})
_PLAIN_WRITES = frozenset({b"SET", b"SETEX", b"PSETEX"})
_CONDITIONS = frozenset({b"NX", b"XX", b"IFEQ", b"IFNE"})
LOCK_COMMANDS = frozenset(
    {*_SCRIPTS, *_PLAIN_WRITES, b"SETNX", b"MSETNX", b"HSETNX", b"EXPIRE", b"PEXPIRE", b"EXPIREAT", b"PEXPIREAT"}
)
#: The encoded replies that carry no data.
STATUSES = frozenset(
    {b"+OK\r\n", b":0\r\n", b":1\r\n", b"#t\r\n", b"#f\r\n", b"$-1\r\n", b"_\r\n", b"*-1\r\n", b"*0\r\n"}
)


class LockCommand(NamedTuple):
    """One of the `LOCK_COMMANDS` that has run."""

    words: Arguments
    changed: Collection[str]
    #: The encoded reply or its beginning, or an item of `Reply.outcomes`.
    reply: bytes | int
    #: `Expiring.start` and `Expiring.stop`.
    start: int = 0
    stop: int = 0


def is_unconditional(words: Arguments) -> bool:
    """Returns True for a write such as a plain `SET`. It can take a lock only if its key is watched."""
    verb = words[0].upper()
    return verb in _PLAIN_WRITES and (verb != b"SET" or _CONDITIONS.isdisjoint(map(bytes.upper, words[3:])))


def grants_of(
    staged: StagedChanges, command: LockCommand, position: int, watched: Container[str] = (), has_data: bool = False
) -> Iterator[Expiring]:
    """Yields the keys whose expiry would make the command's reply wrong. Call this after `staged.accept`, because
    a later command of a transaction may set the expiry. `has_data` is True if that transaction returns data."""
    changes, counters = staged.changes, staged.intent.counters
    is_status, is_script = command.reply in STATUSES, command.words[0].upper() in _SCRIPTS
    if len(command.changed) > EXAMINED_MAX or not (is_status or (is_script and _takes_nothing(staged, command))):
        return
    if watched and not has_data and any(name in watched for name in command.changed):
        # A client that has watched its lock may take any array as success, so the whole reply must be corrected.
        command = command._replace(start=0, stop=0)
    for name in command.changed:
        change = changes[name]
        if change.ttl_ms is None or change.ttl_ms <= 0 or name not in staged.versions or name in counters:
            continue
        if name not in watched and is_unconditional(command.words):
            continue
        is_lock = _is_known_lock(staged, name)
        if is_lock or (is_status and not (is_script and has_data)):
            # Some rate limiters create a hash like a lock, and return numbers.
            is_lock &= is_status or isinstance(change.value, bytes)
            yield Expiring(position, name, int(change.ttl_ms), is_lock, not is_script, command.start, command.stop)


def _takes_nothing(staged: StagedChanges, script: LockCommand) -> bool:
    """Returns True if the script's result is no error, and cannot be something that the script has removed."""
    if isinstance(script.reply, bytes) and script.reply.startswith(b"-"):
        return False
    has_strings = isinstance(script.reply, int) or b"$" in script.reply
    for name in script.changed:
        value = staged.changes[name].value
        if not isinstance(value, bytes) and (value is None or has_strings or not _is_known_lock(staged, name)):
            return False
    return True


def _is_known_lock(staged: StagedChanges, name: str) -> bool:
    change, line = staged.changes[name], replica_of(staged.context).machine.inner.store.line_at(name)
    is_claim = change.is_claim and change.ttl_ms not in (None, KEEP_EXPIRY)
    return change.is_pinned or is_claim or (line is not None and line.category == LOCK)
