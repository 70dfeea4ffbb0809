"""Formats the report of an import."""

from collections.abc import Collection
from heapq import nsmallest

from mufakat_cli.output import in_bytes, visible
from mufakat_server.services.cache.databases import key_in
from mufakat_server.services.tools.launcher.printing import table

from .capacity import Capacity
from .survey import Place, Survey

EXAMPLES_MAX = 3
KEY_CHARACTERS_MAX = 60


def report(found: Survey, current: Capacity, proposed: Capacity) -> str:
    rows = [(kind, count, found.expiring[kind], found.sizes[kind]) for kind, count in found.keys.most_common()]
    rows.append(("all", found.keys.total(), found.expiring.total(), found.sizes.total()))
    cells = [(kind, f"{count:,}", f"{expiring:,}", in_bytes(size)) for kind, count, expiring, size in rows]
    lines = [table(("type", "keys", "with an expiry", "memory"), cells), ""]
    if found.databases:
        lines.append(f"Databases: {', '.join(map(str, sorted(found.databases)))}.")
    lines += [f"Cannot be stored: {what}{_examples(places)}." for what, places in found.unsupported.items()]
    if equal := found.keys.total() - len(found.missing) - len(found.different):
        lines.append(f"Already in the cluster: {counted(equal)}.")
    lines += differences(found, with_missing=False)
    settings = [
        (title, each.policy, f"{each.lines_max:,}", in_bytes(each.bytes_max), in_bytes(each.node_bytes),
         "yes" if each.holds(found.usage) else "no")
        for title, each in (("now", current), ("proposed", proposed))
    ]  # fmt: skip
    headings = ("cache", "eviction policy", "lines_max", "bytes_max", "RAM of a full node", "data fits")
    return "\n".join([*lines, "", table(headings, settings), ""])


def differences(found: Survey, *, with_missing: bool) -> list[str]:
    kinds = (
        ("Missing in the cluster", found.missing if with_missing else set()),
        ("With another value or expiry in the cluster", found.different),
        ("Only in the cluster, and kept", found.extra),
    )
    return [
        f"{title}{_examples([key_in(name) for name in nsmallest(EXAMPLES_MAX, names)], len(names))}."
        for title, names in kinds
        if names
    ]


def counted(count: int) -> str:
    return "1 key" if count == 1 else f"{count:,} keys"


def shown_key(key: bytes) -> str:
    text = visible(key[: 4 * KEY_CHARACTERS_MAX].decode("utf-8", "backslashreplace"))
    return f'"{text}"' if len(text) <= KEY_CHARACTERS_MAX else f'"{text[:KEY_CHARACTERS_MAX]}..."'


def _examples(places: Collection[Place], count: int = 0) -> str:
    """Returns the end of a sentence, such as `: 2 keys ("a", "b" in database 1)`."""
    keys = [(database, key) for database, key in places if key is not None]
    if not keys:
        return ""
    count = count or len(keys)
    shown = [shown_key(key) + (f" in database {number}" if number else "") for number, key in keys[:EXAMPLES_MAX]]
    return f": {counted(count)} ({', '.join(shown)}{', ...' if count > len(shown) else ''})"
