"""Finds the nodes that cannot read their data because a newer release wrote it, and builds the CLI's advice."""

import re
from collections.abc import Iterable, Mapping

#: Releases up to commit `34a1b20` have no field `too_new` in `/status`. They report data from a newer release as
#: damaged, with a reason in `not_ready` that ends with this text.
_EARLIER_ADVICE = "; start the version that wrote it, or a newer one"
_EARLIER_VERSION = re.compile(r"version (\d+) of the group's log")


def too_new_groups(too_new: Mapping[str, str], not_ready: Mapping[str, str]) -> dict[str, str]:
    """Returns Raft group -> required release, where the data is too new. The arguments are fields of `/status`."""
    found = dict(too_new)
    for group, why in not_ready.items():
        if why.endswith(_EARLIER_ADVICE):
            version = _EARLIER_VERSION.search(why)
            found[group] = (
                f"a release that supports log version {version[1]}"
                if version
                else "the release that wrote the data, or a newer one"
            )
    return found


def describe_too_new(nodes: Mapping[str, Mapping[str, str]], working: Iterable[str] = ()) -> tuple[str, str]:
    """Returns a sentence about the problem, and the advice.

    Args:
        nodes: the result of `too_new_groups` for each affected node.
        working: the releases of the unaffected nodes that host the same Raft groups.
    """
    groups = ", ".join(dict.fromkeys(f"`{group}`" for each in nodes.values() for group in each))
    needs = "; ".join(dict.fromkeys(needed for each in nodes.values() for needed in each.values()))
    runs, its, them = ("runs", "its", "the node") if len(nodes) == 1 else ("run", "their", "these nodes")
    others = f" The other nodes run {releases}." if (releases := ", ".join(sorted({*working} - {""}))) else ""
    return (
        f"{', '.join(nodes)} {runs} a release that is too old for {its} data of {groups}.",
        f"The data needs no repair. Install {needs}, then restart {them}.{others}",
    )
