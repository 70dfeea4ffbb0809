"""Formats the report of an import."""

from heapq import nsmallest

from mufakat_cli.output import in_bytes
from mufakat_server.services.cache.databases import key_in
from mufakat_server.services.tools.launcher.printing import table

from .capacity import Capacity
from .survey import Survey
from .wording import EXAMPLES_MAX, counted, examples


def report(found: Survey, current: Capacity, proposed: Capacity) -> str:
    rows = [(kind, count, found.expiring[kind], found.sizes[kind]) for kind, count in found.keys.most_common()]
    rows.append(("all", found.keys.total(), found.expiring.total(), found.sizes.total()))
    cells = [(kind, f"{count:,}", f"{expiring:,}", in_bytes(size)) for kind, count, expiring, size in rows]
    lines = [table(("type", "keys", "with an expiry", "memory"), cells), ""]
    if found.databases:
        lines.append(f"Databases: {', '.join(map(str, sorted(found.databases)))}.")
    lines += omissions(found, "Cannot be stored")
    if equal := found.keys.total() - len(found.missing) - len(found.different):
        lines.append(f"Already in the cluster: {counted(equal)}.")
    lines += differences(found, with_missing=False)
    settings = [
        (
            title,
            each.policy,
            f"{each.lines_max:,}",
            in_bytes(each.bytes_max),
            in_bytes(each.node_bytes),
            "yes" if each.holds(found.usage) else "no",
        )
        for title, each in (("now", current), ("proposed", proposed))
    ]
    headings = ("cache", "eviction policy", "lines_max", "bytes_max", "RAM of a full node", "data fits")
    return "\n".join([*lines, "", table(headings, settings), ""])


def omissions(found: Survey, title: str) -> list[str]:
    """Returns one line for each kind of data that the import leaves behind, or may have missed."""
    lines = [f"{title}: {what}{examples(places)}." for what, places in found.unsupported.items()]
    return lines + [f"Warning: {each.text}" for each in found.gaps]


def differences(found: Survey, *, with_missing: bool) -> list[str]:
    kinds = (
        ("Missing in the cluster", found.missing if with_missing else set()),
        ("With another value or expiry in the cluster", found.different),
        ("Only in the cluster, and kept", found.extra),
    )
    return [
        f"{title}{examples([key_in(name) for name in nsmallest(EXAMPLES_MAX, names)], len(names))}."
        for title, names in kinds
        if names
    ]
