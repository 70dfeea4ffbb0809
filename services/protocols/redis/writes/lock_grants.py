"""Finds, at the leader, the replies that may grant or extend a lock. Only these are corrected if they are late.

Clients do not declare their locks. A reply counts if its command has read a key and has written it with a time to
live, and if no data is lost without that reply:

- Commands such as `SET NX` and `PEXPIRE` reply only with a status. In a transaction, each of them counts by itself.
- A script counts if it returns a status.
- A script with another result, such as a fencing token, counts if it has written a known lock. It does not count
  if it has also changed a collection or removed a key, because the result may then be the only copy of a job.

A key that the same script or transaction has incremented is a counter, and no lock.
"""

from collections.abc import Collection, Container, Iterator
from typing import NamedTuple

from mufakat_server.services.cache import GROUP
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


def grants_of(
    staged: StagedChanges, command: LockCommand, position: int, watched: Container[str] = ()
) -> Iterator[Expiring]:
    """Yields the keys whose expiry would make the command's reply wrong. Call this after `staged.accept`, because
    a later command of a transaction may set the expiry."""
    verb, reply, changes, counters = command.words[0].upper(), command.reply, staged.changes, staged.intent.counters
    if len(command.changed) > EXAMINED_MAX:
        return
    is_status = reply in STATUSES
    if not is_status:
        if verb not in _SCRIPTS or (isinstance(reply, bytes) and reply.startswith(b"-")):
            return
        if not all(isinstance(changes[name].value, bytes) for name in command.changed):
            return
    for name in command.changed:
        change = changes[name]
        if change.ttl_ms is None or change.ttl_ms <= 0 or name not in staged.versions or name in counters:
            continue
        if verb in _PLAIN_WRITES and name not in watched and not _has_condition(command.words):
            continue
        is_lock = change.is_pinned or change.is_claim or _is_stored_lock(staged, name)
        if is_lock or is_status:
            is_script = verb in _SCRIPTS
            yield Expiring(position, name, int(change.ttl_ms), is_lock, not is_script, command.start, command.stop)


def _has_condition(words: Arguments) -> bool:
    return words[0].upper() == b"SET" and any(word.upper() in _CONDITIONS for word in words[3:])


def _is_stored_lock(staged: StagedChanges, name: str) -> bool:
    line = staged.context.nodes[GROUP].machine.inner.line_at(name)
    return line is not None and line.category == LOCK
