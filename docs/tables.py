"""Generates the tables of the docs from the code. `make docs` writes them, and a test checks that they are current.

    python -m docs.tables [--write]

A generated table lies between a start marker and `<!-- end -->`. For example, `<!-- operations of lock -->` starts
the table of lock operations, and `<!-- refusals -->` starts the table of errors. `_TABLES` lists the other markers.
`python_api` fills the markers of the Python API reference. The rest of each page is maintained by hand.
"""

import re
import sys
import textwrap
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec import UNSET, Struct
from msgspec.inspect import (
    FloatType,
    IntType,
    ListType,
    LiteralType,
    Metadata,
    StrType,
    StructType,
    Type,
    UnionType,
    type_info,
)

import mufakat_server.services.protocols.redis.commands  # noqa: F401  # Registers the commands.
from docs import python_api
from mufakat_server.common.names import has_alias
from mufakat_server.common.settings.config import SETTINGS, Setting, Settings
from mufakat_server.services.base.api.answers import NotDone, NotKept
from mufakat_server.services.base.api.errors import READ, REFUSALS
from mufakat_server.services.base.api.operation import Kind, Operation, Text, default_role
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.cache.replicated.directory import STATES, TRANSITIONS
from mufakat_server.services.cache.replicated.directory import Event as OfLine
from mufakat_server.services.cache.replicated.eviction import adopt_default_policy
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.operations.catalogue import OPERATIONS, SERVICES
from mufakat_server.services.operations.fixed_limits import FIXED_LIMITS, FixedLimit
from mufakat_server.services.protocols.http.openapi.schemas import aliases_in, is_ignored, may_be_left_out
from mufakat_server.services.protocols.redis.table import COMMANDS

FOLDER = Path(__file__).resolve().parent
#: Pages that contain generated tables.
PAGES = (
    "reference/http-api.md",
    "reference/limits.md",
    "reference/settings.md",
    "reference/redis-commands.md",
    "internals/coherence.md",
    python_api.PAGE,
)

#: Fields that any response may have. The page describes them once, so the tables omit them.
_OF_EVERY_ANSWER = frozenset({"ok", "replayed", "detail", "reason"})
#: Operations that mainly serve the `mufakat` command and the web page. The page only names them.
_OF_TOOLS = frozenset({
    "lock.history", "queue.history", "queue.activity", "cache.history", "node.history", "node.backups",
    "admin.repair", "admin.record_backup", "admin.begin_restore", "admin.restore_part", "admin.finish_restore",
    "admin.undo_restore", "admin.check_payloads", "admin.payload_check",
})  # fmt: skip
#: Families whose tables omit the responses.
_OF_OPERATORS = ("node", "admin")
#: A table refers to `/docs` instead of listing more response fields than this.
_FIELDS_MAX = 8
#: Units for durations (in seconds) and sizes (in bytes), largest first.
_SPANS = {"days": 86_400, "hours": 3_600, "minutes": 60}
_SIZES = {"TiB": 1 << 40, "GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10}
#: Maximum length of a generated line that is not a table row.
_LINE_WIDTH = 120

#: HTTP status of the errors that are specific to some operations.
CONFLICT = 409
_BLOCK = re.compile(
    r"<!-- (operations of (?P<family>\w+)|(?P<table>[a-z ]+)) -->(?P<end>\n?).*?<!-- end -->", re.DOTALL
)


def page(name: str) -> str:
    """Returns the text of a page with all of its tables regenerated."""

    def block(match: re.Match[str]) -> str:
        rows = operations(match["family"]) if match["family"] else _TABLES[match["table"]]()
        return match["end"].join([f"<!-- {match[1]} -->", *rows, "<!-- end -->"])

    text = (FOLDER / name).read_text("utf-8")
    return python_api.filled(text) if name == python_api.PAGE else _BLOCK.sub(block, text)


def families() -> tuple[str, ...]:
    """Returns the prefixes of the operation names, such as `lock`. Each prefix has its own table."""
    return tuple(dict.fromkeys(each.name.partition(".")[0] for each in OPERATIONS))


def refusals() -> Iterator[str]:
    """Yields the table of errors. The advice on retries is in docs/clients/http-clients.md."""
    yield "| error | meaning |"
    yield "|---|---|"
    for reason, refusal in REFUSALS.items():
        yield f"| {refusal.status} `{reason}` | {refusal.when.partition(' Not executed')[0]} |"


def _listed(reasons: Iterable[str]) -> str:
    return ", ".join(f"`{reason}`" for reason in reasons)


def operations(family: str) -> Iterator[str]:
    """Yields the table of a family's operations with their field names. The OpenAPI document describes the fields."""
    has_responses = family not in _OF_OPERATORS
    yield "| operation | request |" + " response |" * has_responses
    yield "|---|---|" + "---|" * has_responses
    for each in OPERATIONS:
        if each.name.startswith(f"{family}.") and each.name not in _OF_TOOLS:
            row = f"| {_route(each)}: {_what(each)} | {_listed(_request(each.body))} |"
            yield f"{row} {_answer(each)} |" if has_responses else row


def of_tools() -> Iterator[str]:
    """Yields the routes of the operations that the tables omit."""
    named = (each for each in OPERATIONS if each.name in _OF_TOOLS)
    yield from _wrapped(f"`{each.at.method} {path}`" for each in named for path in each.paths)


def _wrapped(items: Iterable[str]) -> Iterator[str]:
    """Yields the lines of a list that ends a sentence. No item is split at a space."""
    text = ", ".join(item.replace(" ", "\N{NO-BREAK SPACE}") for item in items)
    return (line.replace("\N{NO-BREAK SPACE}", " ") for line in textwrap.wrap(f"{text}.", _LINE_WIDTH))


def _route(operation: Operation) -> str:
    """Returns the operation's routes, plus its name if the name cannot be derived from a path."""
    routes = _listed(f"{operation.at.method} {path}" for path in operation.paths) or "stream"
    is_plain = operation.name in (path.strip("/").replace("/", ".") for path in operation.paths)
    return routes if is_plain else f"{routes} (`{operation.name}`)"


def _what(operation: Operation) -> str:
    usual = "admin" if operation.name.startswith("admin.") else default_role(operation.at.method)
    if operation.right == usual:
        return operation.sentence
    return f"{operation.sentence} " + ("No token." if operation.right == "public" else f"Role `{operation.right}`.")


def _request(kind: type[Struct]) -> Iterator[str]:
    """Yields the request fields, without aliases. An optional field appears as `wait=0` (with its default) or
    `ttl?`."""
    hidden = aliases_in(kind)
    for field in msgspec.structs.fields(kind):
        name = field.encode_name
        if name in hidden or is_ignored(kind, field):
            continue
        if field.required or (has_alias(kind, name) and not may_be_left_out(field)):
            yield name
        else:
            yield f"{name}={field.default}" if _is_telling(field.default) else f"{name}?"


def _is_telling(default: Any) -> bool:
    return isinstance(default, str | int | float) and not isinstance(default, bool) and default != ""


def _answer(operation: Operation) -> str:
    """Returns the response fields of an operation, followed by its failure reasons."""
    if operation.kind is Kind.FILE:
        return "a file"
    if operation.kind is Kind.EVENTS:
        return f"events: {_listed(operation.events)}"
    kinds = [kind for kind in operation.answers if kind not in (NotKept, Text)]
    done = dict.fromkeys(name for kind in kinds if not issubclass(kind, NotDone) for name in _told(kind))
    reasons = dict.fromkeys(reason for kind in kinds if issubclass(kind, NotDone) for reason in _reasons(kind))
    own = [reason for reason in operation.refuses if REFUSALS[reason].status == CONFLICT]
    fields = _listed(done) if len(done) <= _FIELDS_MAX else "see `/docs`"
    parts = (fields, f"reasons: {_listed(reasons)}" if reasons else "", f"409: {_listed(own)}" if own else "")
    return "; ".join(filter(None, parts))


def _told(kind: type) -> Iterator[str]:
    for field in msgspec.structs.fields(kind):
        if field.encode_name not in _OF_EVERY_ANSWER:
            yield field.encode_name + ("?" if field.default is UNSET else "")


def _reasons(kind: type) -> Iterable[Any]:
    """Returns the possible values of the `reason` field of a response type."""
    (field,) = (field for field in msgspec.structs.fields(kind) if field.encode_name == "reason")
    found = type_info(field.type)
    assert isinstance(found, LiteralType), kind
    return found.values


def node_local() -> Iterator[str]:
    """Yields the operations that need no majority, apart from the family `node`, which never needs one."""
    # `admin.transfer_leader` needs a majority, but neither reads nor changes replicated data.
    local = [each.name for each in OPERATIONS if not set(each.refuses) >= set(READ)]
    assert all(each.name in local for each in OPERATIONS if each.name.startswith("node."))
    yield from _wrapped(f"`{name}`" for name in local if not name.startswith(("node.", "admin.transfer_leader")))


def transitions() -> Iterator[str]:
    """Yields the state transition table of a cache line on one node. Impossible transitions are empty cells."""
    yield "| event | " + " | ".join(STATES) + " |"
    yield "|---" * (len(STATES) + 1) + "|"
    for event in OfLine:
        yield f"| {event.value} | {' | '.join(TRANSITIONS.get((state, event), '') for state in STATES)} |"


# Limits. Each number is read from the enforcing code and formatted as in error messages, so it is searchable.


class Bound(NamedTuple):
    """The allowed range of one request field."""

    field: str
    #: The unit of the range: `seconds`, `number`, `characters`, `items` or `characters each`.
    of: str
    least: str
    most: int


def of_requests(*, of_operators: bool) -> Iterator[str]:
    """Yields the table of request field limits, one row per range. A range names its operations if another
    operation has a field of the same name without that range. The operations for operators and tools have their own
    table. Ranges that end only at the largest 64-bit integer are omitted."""
    shown = [
        each for each in OPERATIONS if (each.name in _OF_TOOLS or each.name.startswith(_OF_OPERATORS)) == of_operators
    ]
    found: dict[Bound, list[str]] = {}
    for operation in shown:
        for bound in dict.fromkeys(bounds_of("", type_info(operation.body))):
            if bound.most != 2**63 - 1:
                found.setdefault(bound, []).append(operation.name)
    fields_of = {operation.name: set(_field_names(type_info(operation.body))) for operation in shown}
    rows: dict[str, list[str]] = {}
    for bound, names in sorted(found.items()):
        most = _shown(bound.most, _SPANS) if bound.of == "seconds" else next(_sized(bound.field, bound.most))
        of = "" if bound.of in ("number", "seconds") else f" {bound.of}"
        is_ambiguous = any(bound.field in fields for name, fields in fields_of.items() if name not in names)
        where = f" of {_listed(names)}" if is_ambiguous or of_operators else ""
        rows.setdefault(f"{bound.least}–{most}{of}", []).append(f"`{bound.field}`{where}")
    yield "| field | range |"
    yield "|---|---|"
    for row, fields in rows.items():
        yield f"| {'; '.join(fields)} | {row} |"


def _field_names(shown: Type) -> Iterator[str]:
    """Yields the field names of a type and of all nested types."""
    if isinstance(shown, Metadata):
        yield from _field_names(shown.type)
    elif isinstance(shown, UnionType):
        for one in shown.types:
            yield from _field_names(one)
    elif isinstance(shown, ListType):
        yield from _field_names(shown.item_type)
    elif isinstance(shown, StructType):
        for each in shown.fields:
            yield each.encode_name
            yield from _field_names(each.type)


def bounds_of(field: str, shown: Type) -> Iterator[Bound]:
    """Yields the bounds of a type and of all nested types."""
    if isinstance(shown, Metadata):
        yield from bounds_of(field, shown.type)
    elif isinstance(shown, UnionType):
        for one in shown.types:
            yield from bounds_of(field, one)
    elif isinstance(shown, StructType):
        for each in shown.fields:
            yield from bounds_of(each.encode_name, each.type)
    elif isinstance(shown, IntType | FloatType) and shown.le is not None:
        least = f">{shown.gt:g}" if shown.gt is not None else str(shown.ge)
        yield Bound(field, "seconds" if isinstance(shown, FloatType) else "number", least, int(shown.le))
    elif isinstance(shown, StrType | ListType) and shown.max_length is not None:
        of = "characters" if isinstance(shown, StrType) else "items"
        yield Bound(field, of, str(shown.min_length or 0), shown.max_length)
        if isinstance(shown, ListType):
            for bound in bounds_of(field, shown.item_type):
                yield bound._replace(of=f"{bound.of} each") if bound.field == field else bound


def of_groups() -> Iterator[str]:
    """Yields the table of replicated limits. `GET /admin/limits` reports their allowed ranges."""
    found: dict[str, list[str]] = {}
    for group, service in SERVICES.items():
        limits = service.replicated().limits
        for limit in limits.declared.values():
            (default,) = _sized(limit.name, limits.value(limit.name, KNOWN))
            found.setdefault(f"`{limit.name}` | {default} | {limit.what}", []).append(group)
    yield "| group and limit | default | meaning |"
    yield "|---|---|---|"
    for row, groups in sorted(found.items(), key=lambda each: len(each[1])):
        yield f"| {'each' if len(groups) == len(SERVICES) else ', '.join(groups)} {row} |"


def _fixed() -> Iterator[tuple[str, FixedLimit, str]]:
    """Yields the group, the declaration and the formatted value of each limit that cannot be set."""
    for group, limits in FIXED_LIMITS.items():
        machine = SERVICES[group].machine()
        if isinstance(machine, CacheMachine):
            # A new cache adopts its default policy only when its log version rises.
            adopt_default_policy(machine.store)
        for limit in limits:
            yield group, limit, next(_sized(limit.name, limit.value(machine, Settings())))


def of_fixed(*, rejecting: bool) -> Iterator[str]:
    """Yields the table of the fixed limits that reject requests, or of the others."""
    found: dict[str, list[str]] = {}
    for group, limit, value in _fixed():
        if (limit.when_full == "rejects") == rejecting:
            found.setdefault(f"`{limit.name}` | {value} | {limit.what}", []).append(group)
    yield "| group and limit | value | meaning |"
    yield "|---|---|---|"
    for row, groups in sorted(found.items(), key=lambda each: len(each[1])):
        yield f"| {'each' if len(groups) == len(SERVICES) else ', '.join(groups)} {row} |"


#: The sections of the settings page, by their first setting.
_SETTING_SECTIONS = {
    "node_id": "Node and cluster",
    "heartbeat_ms": "Timeouts",
    "body_bytes_max": "Requests and connections",
    "log_level": "Logging",
    "auth_tokens": "Security",
    "cache_lease_ms": "Cache",
    "snapshot_entries": "Raft log",
    "backup_age_hours_max": "Backups",
}


def of_settings() -> Iterator[str]:
    """Yields the headings and tables of the node settings, each with its default and its range."""
    for each in SETTINGS:
        if heading := _SETTING_SECTIONS.get(each.field):
            yield from ("", f"## {heading}", "", "| variable | default, range | meaning |", "|---|---|---|")
        yield f"| `{each.variable}` | {_default_and_range(each)} | {each.doc} |"


def _default_and_range(setting: Setting) -> str:
    default = setting.default
    if setting.minimum is not None:
        return f"`{default}`, {setting.minimum}–{setting.maximum}"
    if isinstance(default, bool):
        return f"`{str(default).lower()}`"
    return f"`{','.join(default) if isinstance(default, tuple) else default}`" if default else ""


def _sized(name: str, *numbers: int) -> Iterator[str]:
    """Formats the numbers, and adds a unit such as MiB if `name` contains "bytes"."""
    return (_shown(number, _SIZES if "bytes" in name.lower() else {}) for number in numbers)


def _shown(number: int, units: dict[str, int]) -> str:
    """Formats a number, followed by its value in the largest unit that fits, such as `3600 (1 hour)`."""
    for unit, size in units.items():
        if number >= size and number * 4 % size == 0:
            return f"{number} ({number / size:g} {unit if number > size else unit.removesuffix('s')})"
    return str(number)


#: The heading for the Redis commands of each module, by the start of the module's name.
_REDIS_FAMILIES = {
    "Strings": ("strings", "subsequences"), "Bitmaps": ("bitmaps",), "Hashes": ("hash",), "Lists": ("lists",),
    "Sets": ("sets",), "Sorted sets": ("sorted",), "Streams": ("stream",), "HyperLogLogs": ("hyperloglogs",),
    "Geospatial": ("geospatial",), "Keys": ("key", "sorting", "dumps"), "Publish/subscribe": ("pubsub",),
    "Transactions, scripts": ("transactions", "scripts"),
    "Connection, server": (
        "connections", "discovery", "client", "command_info", "configuration", "info", "diagnostics",
    ),
}  # fmt: skip


def redis_commands() -> Iterator[str]:
    yield "| group | commands |"
    yield "|---|---|"
    rows: dict[str, list[str]] = {heading: [] for heading in _REDIS_FAMILIES}
    for command in COMMANDS.values():
        (heading,) = (heading for heading, names in _REDIS_FAMILIES.items() if command.family.startswith(names))
        rows[heading].append(command.name.upper())
    for heading, names in rows.items():
        yield f"| {heading} | `{' '.join(sorted(names))}` |"


#: Marker text -> function that generates the table. The tables of operations are handled separately.
_TABLES: Mapping[str, Callable[[], Iterable[str]]] = {
    "refusals": refusals,
    "transitions": transitions,
    "redis commands": redis_commands,
    "operations for tools": of_tools,
    "local operations": node_local,
    "bounds of requests": lambda: of_requests(of_operators=False),
    "bounds of requests of operators": lambda: of_requests(of_operators=True),
    "limits of groups": of_groups,
    "fixed limits": lambda: of_fixed(rejecting=True),
    "limits of bookkeeping": lambda: of_fixed(rejecting=False),
    "settings": of_settings,
}


if __name__ == "__main__":
    for name in PAGES:
        if "--write" in sys.argv[1:]:
            (FOLDER / name).write_text(page(name), "utf-8")
        else:
            print(page(name))
