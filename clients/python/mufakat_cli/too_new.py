"""Finds the nodes whose release is too old for their data, and describes them for all commands."""

import re
from collections.abc import Iterable, Mapping

#: The releases up to `34a1b20` have no field `too_new`. They list such data as damaged, and their reason for not
#: being ready ends with this advice.
_EARLIER_ADVICE = "; start the version that wrote it, or a newer one"
_EARLIER_VERSION = re.compile(r"version (\d+) of the group's log")


def too_new_groups(too_new: Mapping[str, str], not_ready: Mapping[str, str]) -> dict[str, str]:
    """Returns the release to install, by group. The arguments are the fields of a node's `/status`."""
    found = dict(too_new)
    for group, why in not_ready.items():
        if why.endswith(_EARLIER_ADVICE):
            version = _EARLIER_VERSION.search(why)
            found[group] = (
                f"a release that knows log version {version[1]}"
                if version
                else "the release that wrote the data, or a newer one"
            )
    return found


def describe_too_new(nodes: Mapping[str, Mapping[str, str]], working: Iterable[str] = ()) -> tuple[str, str]:
    """Returns a sentence about the problem, and the advice.

    Args:
        nodes: the result of `too_new_groups` for each affected node.
        working: the releases of the nodes that serve the same groups.
    """
    groups = ", ".join(dict.fromkeys(f"`{group}`" for each in nodes.values() for group in each))
    needs = "; ".join(dict.fromkeys(needed for each in nodes.values() for needed in each.values()))
    runs, its, them = ("runs", "its", "the node") if len(nodes) == 1 else ("run", "their", "these nodes")
    others = f" The other nodes run {releases}." if (releases := ", ".join(sorted({*working} - {""}))) else ""
    return (
        f"{', '.join(nodes)} {runs} a release that is too old for {its} data of {groups}.",
        f"The data needs no repair. Install {needs}, then restart {them}.{others}",
    )
