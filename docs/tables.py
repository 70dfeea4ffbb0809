"""The tables of the docs that are made from the code: `make docs` writes them, a test compares them.

    python -m docs.tables [--write]

Between `<!-- operations of lock -->` and `<!-- end -->` stands a table of what that group can be asked, and between
`<!-- refusals -->` and `<!-- end -->` that of the refusals; `_TABLES` has the others. Everything else on the pages is
written by hand.
"""

import re
import sys
from collections import Counter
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

from mufakat_server.common.config import SETTINGS
from mufakat_server.common.names import are_one
from mufakat_server.services.api.answers import NotDone, NotKept
from mufakat_server.services.api.errors import READ, REFUSALS
from mufakat_server.services.api.operation import GET, Kind, Operation, Text, usual_right
from mufakat_server.services.cache.replicated.directory import STATES, TRANSITIONS
from mufakat_server.services.cache.replicated.directory import Event as OfLine
from mufakat_server.services.http.openapi.schemas import aliases_in, is_ignored, may_be_left_out
from mufakat_server.services.operations.catalogue import OPERATIONS, SERVICES

FOLDER = Path(__file__).resolve().parent
#: Those that have such tables.
PAGES = ("http-api.md", "guarantees.md", "limits.md", "coherence.md")

#: Fields that every answer may have; the page tells of them once.
_OF_EVERY_ANSWER = frozenset({"ok", "replayed", "detail", "reason"})
#: Names of what is long in seconds or bytes, the largest first.
_SPANS = {"days": 86_400, "hours": 3_600, "minutes": 60}
_SIZES = {"TiB": 1 << 40, "GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10}

#: The status of refusals that only some operations have.
CONFLICT = 409
_BLOCK = re.compile(
    r"<!-- (operations of (?P<family>\w+)|(?P<table>[a-z ]+)) -->(?P<end>\n?).*?<!-- end -->", re.DOTALL
)


def page(name: str) -> str:
    """A page as it should be: what is written by hand, and the tables."""

    def block(match: re.Match[str]) -> str:
        rows = operations(match["family"]) if match["family"] else _TABLES[match["table"]]()
        return match["end"].join([f"<!-- {match[1]} -->", *rows, "<!-- end -->"])

    return _BLOCK.sub(block, (FOLDER / name).read_text("utf-8"))


def families() -> tuple[str, ...]:
    """What the names of operations begin with: a table each."""
    return tuple(dict.fromkeys(each.name.partition(".")[0] for each in OPERATIONS))


def refusals() -> Iterator[str]:
    yield "| refusal | when, and what to do |"
    yield "|---|---|"
    for reason, refusal in REFUSALS.items():
        yield f"| {refusal.status} `{reason}` | {refusal.when} |"


def _listed(reasons: Iterable[str]) -> str:
    return ", ".join(f"`{reason}`" for reason in reasons)


def operations(family: str) -> Iterator[str]:
    """What can be asked, with the names of all fields. The OpenAPI document says what they mean."""
    yield "| operation | what it does | request | answer |"
    yield "|---|---|---|---|"
    for each in OPERATIONS:
        if each.name.startswith(f"{family}."):
            yield f"| {_route(each)} | {_what(each)} | {_listed(_request(each.body))} | {_answer(each)} |"


def _route(operation: Operation) -> str:
    """Its paths; its name too, where that is not made of the words of a path."""
    routes = _listed(f"{operation.at.method} {path}" for path in operation.paths) or "stream"
    is_plain = operation.name in (path.strip("/").replace("/", ".") for path in operation.paths)
    return routes if is_plain else f"{routes} (`{operation.name}`)"


def _what(operation: Operation) -> str:
    if operation.right == usual_right(operation.at.method):
        return operation.sentence
    return f"{operation.sentence} " + ("No token." if operation.right == "public" else f"Role `{operation.right}`.")


def _request(kind: type[Struct]) -> Iterator[str]:
    """The fields of a body, without those of the other vocabulary: `wait=0` has a default, `ttl?` has none."""
    hidden = aliases_in(kind)
    for field in msgspec.structs.fields(kind):
        name = field.encode_name
        if name in hidden or is_ignored(kind, field):
            continue
        if field.required or (are_one(kind, name) and not may_be_left_out(field)):
            yield name
        else:
            yield f"{name}={field.default}" if _is_telling(field.default) else f"{name}?"


def _is_telling(default: Any) -> bool:
    return isinstance(default, str | int | float) and not isinstance(default, bool) and default != ""


def _answer(operation: Operation) -> str:
    """The fields of what it answers, and what else the answer may be."""
    if operation.kind is Kind.FILE:
        return "a file"
    if operation.kind is Kind.EVENTS:
        return f"events: {_listed(operation.events)}"
    kinds = [kind for kind in operation.answers if kind not in (NotKept, Text)]
    done = dict.fromkeys(name for kind in kinds if not issubclass(kind, NotDone) for name in _told(kind))
    reasons = dict.fromkeys(reason for kind in kinds if issubclass(kind, NotDone) for reason in _reasons(kind))
    own = [reason for reason in operation.refuses if REFUSALS[reason].status == CONFLICT]
    parts = (_listed(done), f"not done: {_listed(reasons)}" if reasons else "", f"409: {_listed(own)}" if own else "")
    return "; ".join(filter(None, parts))


def _told(kind: type) -> Iterator[str]:
    for field in msgspec.structs.fields(kind):
        if field.encode_name not in _OF_EVERY_ANSWER:
            yield field.encode_name + ("?" if field.default is UNSET else "")


def _reasons(kind: type) -> Iterable[Any]:
    """What its `reason` may be."""
    (field,) = (field for field in msgspec.structs.fields(kind) if field.encode_name == "reason")
    found = type_info(field.type)
    assert isinstance(found, LiteralType), kind
    return found.values


def _promising(promise: str) -> Callable[[], Iterator[str]]:
    """The names of all operations whose answer promises that."""

    def names() -> Iterator[str]:
        yield _listed(each.name for each in OPERATIONS if _promise(each) == promise)

    return names


def _promise(operation: Operation) -> str:
    if not set(operation.refuses) >= set(READ):
        return "look"
    return "read" if operation.right == "reader" or operation.at.method == GET else "change"


def transitions() -> Iterator[str]:
    """What can happen to a line of the cache at one node, by its state there; a pair that cannot occur is empty."""
    yield "| event | " + " | ".join(STATES) + " |"
    yield "|---" * (len(STATES) + 1) + "|"
    for event in OfLine:
        yield f"| {event.value} | {' | '.join(TRANSITIONS.get((state, event), '') for state in STATES)} |"


# Limits: each number comes from where it is enforced, and is written as a refusal shows it, so that it is found


class Bound(NamedTuple):
    """What one field may be, wherever it stands."""

    field: str
    #: What is bounded: `seconds`, `number`, `characters`, `items` or `characters of each`.
    of: str
    least: str
    most: int


def of_requests() -> Iterator[str]:
    """Fields that are bounded, those of one bound together. One that has several is told with its operations."""
    found: dict[Bound, list[str]] = {}
    for operation in OPERATIONS:
        for bound in dict.fromkeys(_bounds("", type_info(operation.body))):
            found.setdefault(bound, []).append(operation.name)
    count = Counter((bound.field, bound.of) for bound in found)
    rows: dict[str, list[str]] = {}
    for bound, names in sorted(found.items()):
        most = _shown(bound.most, _SPANS) if bound.of == "seconds" else next(_sized(bound.field, bound.most))
        of = "" if bound.of in ("number", "seconds") else f" {bound.of}"
        where = f" of {', '.join(f'`{name}`' for name in names)}" if count[bound.field, bound.of] > 1 else ""
        rows.setdefault(f"{bound.least} | {most}{of}", []).append(f"`{bound.field}`{where}")
    yield "| field | at least | at most |"
    yield "|---|---|---|"
    for row, fields in rows.items():
        yield f"| {'; '.join(fields)} | {row} |"


def _bounds(field: str, shown: Type) -> Iterator[Bound]:
    """Those of a type, and of all that is inside of it."""
    if isinstance(shown, Metadata):
        yield from _bounds(field, shown.type)
    elif isinstance(shown, UnionType):
        for one in shown.types:
            yield from _bounds(field, one)
    elif isinstance(shown, StructType):
        for each in shown.fields:
            yield from _bounds(each.encode_name, each.type)
    elif isinstance(shown, IntType | FloatType) and shown.le is not None:
        least = f"over {shown.gt:g}" if shown.gt is not None else str(shown.ge)
        yield Bound(field, "seconds" if isinstance(shown, FloatType) else "number", least, int(shown.le))
    elif isinstance(shown, StrType | ListType) and shown.max_length is not None:
        of = "characters" if isinstance(shown, StrType) else "items"
        yield Bound(field, of, str(shown.min_length or 0), shown.max_length)
        if isinstance(shown, ListType):
            for bound in _bounds(field, shown.item_type):
                yield bound._replace(of=f"{bound.of} of each") if bound.field == field else bound


def of_groups() -> Iterator[str]:
    """Limits that all replicas of a group share. What each may be, `GET /admin/limits` tells."""
    found: dict[str, list[str]] = {}
    for group, service in SERVICES.items():
        for limit in service.replicated().limits.declared.values():
            (default,) = _sized(limit.name, limit.default)
            found.setdefault(f"`{limit.name}` | {default} | {limit.what}", []).append(group)
    yield "| group | limit | default | what |"
    yield "|---|---|---|---|"
    for row, groups in sorted(found.items(), key=lambda each: len(each[1])):
        yield f"| {'each' if len(groups) == len(SERVICES) else ', '.join(groups)} | {row} |"


def of_settings() -> Iterator[str]:
    """Settings of a node that are numbers. Their defaults are in docs/operations.md."""
    yield "| setting | range |"
    yield "|---|---|"
    for each in SETTINGS:
        if each.minimum is not None and each.maximum is not None:
            (most,) = _sized(each.variable, each.maximum)
            yield f"| `{each.variable}` | {each.minimum}–{most} |"


def _sized(name: str, *numbers: int) -> Iterator[str]:
    """Each with its size in words, where the name says that these are bytes."""
    return (_shown(number, _SIZES if "bytes" in name.lower() else {}) for number in numbers)


def _shown(number: int, units: dict[str, int]) -> str:
    """A number, and in words how much that is."""
    for unit, size in units.items():
        if number >= size and number * 4 % size == 0:
            return f"{number} ({number / size:g} {unit if number > size else unit.removesuffix('s')})"
    return str(number)


#: What stands on the pages besides the tables of operations, by the words of its mark.
_TABLES: Mapping[str, Callable[[], Iterable[str]]] = {
    "refusals": refusals,
    "transitions": transitions,
    **{f"operations that {promise}": _promising(promise) for promise in ("change", "read", "look")},
    "bounds of requests": of_requests,
    "limits of groups": of_groups,
    "bounds of settings": of_settings,
}


if __name__ == "__main__":
    for name in PAGES:
        if "--write" in sys.argv[1:]:
            (FOLDER / name).write_text(page(name), "utf-8")
        else:
            print(page(name))
