"""Describes a log entry in a few words, such as `lock.acquire A`. Each command declares its words.

Descriptions are built on the event loop, for many entries at once. So only the beginning of an entry is read, and
only the first few items of a list.
"""

import re
from collections.abc import Iterable
from functools import cache
from itertools import islice

from mufakat_server.common.settings.tokens import ALL_NAMES, Prefixes
from mufakat_server.common.wire import Packed
from mufakat_server.raft.core.log import OVERWRITTEN_DATA_BYTES_MAX
from mufakat_server.raft.core.membership import decode_configuration
from mufakat_server.raft.core.types import Entry, EntryKind
from mufakat_server.services.base.replicated.command import Command, Description
from mufakat_server.services.base.replicated.envelope import BATCH_OP
from mufakat_server.services.base.replicated.machine import COMMON_COMMANDS
from mufakat_server.services.base.replicated.subjects import printable
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.lock.replicated.machine import LockMachine
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.queue.replicated.sweeps.commands import StartSweep

DESCRIPTION_LENGTH_MAX = 200
#: Maximum number of items that are read from a list of names, or from a batch.
ITEMS_MAX = 3
#: Maximum number of bytes that are read from an entry. With this value, an overwritten entry keeps its description.
READ_BYTES_MAX = OVERWRITTEN_DATA_BYTES_MAX

_OP = re.compile(r"[a-z0-9_]{1,40}")


def describe_entry(entry: Entry, prefixes: Prefixes = ALL_NAMES) -> str:
    """Returns one printable line for a reader who may see only names that start with one of `prefixes`.

    The entry may belong to any group. Its data may be truncated or malformed, or come from a newer release.
    """
    data = memoryview(entry.data)[:READ_BYTES_MAX]
    match entry.kind:
        case EntryKind.NOOP:
            return "new leader (no-op)"
        case EntryKind.ADVANCE:
            return "clock tick"
        case EntryKind.CONFIGURATION:
            return _configuration(bytes(data))
        case EntryKind.COMMAND:
            command = Packed(data)
            is_batch = command.item(0).scalar() == BATCH_OP
            return _batch(command.item(1), prefixes) if is_batch else _command(command, prefixes)


def _configuration(data: bytes) -> str:
    """Omits the addresses and the ids of the data directories, which `/admin/members` shows to the role `admin`."""
    try:
        configuration = decode_configuration(data)
    except ValueError:
        return "unreadable configuration"
    voters, learners = configuration.voters, configuration.learners
    end = ""
    if learners:
        end = _listed("; learners", map(printable, learners), len(learners), length_max=DESCRIPTION_LENGTH_MAX // 2)
    if configuration.lease_ms:
        end += f"; read leases of {configuration.lease_ms} ms"
    length_max = DESCRIPTION_LENGTH_MAX - len(end)
    return _listed("configuration: voters", map(printable, voters), len(voters), length_max=length_max) + end


def _batch(commands: Packed, prefixes: Prefixes) -> str:
    count = commands.length() or 0
    encoded = (each.scalar() for each in islice(commands.items(), ITEMS_MAX))
    described = (_command(Packed(each), prefixes) for each in encoded if isinstance(each, bytes))
    return _listed("batch:", described, count, separator="; ")


def _command(command: Packed, prefixes: Prefixes) -> str:
    op, fields = command.item(0).scalar(), command.item(1)
    if op == StartSweep.OP:
        # Its fields are another command, such as a purge.
        op, fields = StartSweep.field_in(fields, "op").scalar(), StartSweep.field_in(fields, "fields")
    if not isinstance(op, str) or not _OP.fullmatch(op):
        return "unreadable command"
    for kind in _commands_by_op().get(op, ()):
        if rule := kind.description_of(fields):
            return _with_subjects(rule, kind.field_in(fields, rule.field), prefixes) if rule.field else rule.title
    return f"unknown command {op}"


@cache
def _commands_by_op() -> dict[str, list[type[Command]]]:
    machines = LockMachine(), QueueMachine(), CacheMachine()
    kinds: list[type[Command]] = [*COMMON_COMMANDS]
    kinds += [each for machine in machines for each in machine.command_types()]
    return {kind.OP: [each for each in kinds if each.OP == kind.OP] for kind in kinds}


def _with_subjects(rule: Description, field: Packed, prefixes: Prefixes) -> str:
    count = field.length()
    items = [field] if count is None else islice(field.items(), ITEMS_MAX)
    subjects = [rule.subject(item, prefixes) for item in items]
    if any(subjects):
        return _listed(rule.title, filter(None, subjects), count or 1)
    return f"{rule.title} (hidden)" if None in subjects else rule.title


def _listed(
    title: str, items: Iterable[str], count: int, *, separator: str = ", ", length_max: int = DESCRIPTION_LENGTH_MAX
) -> str:
    """Returns the title with as many items as fit, and the number of the others. `count` includes all items."""
    line = f"{title} ({count} not shown)"
    shown: list[str] = []
    for item in items:
        shown.append(item)
        more = f" and {count - len(shown)} more" if count > len(shown) else ""
        longer = f"{title} {separator.join(shown)}{more}"
        if len(longer) > length_max:
            break
        line = longer
    return line
