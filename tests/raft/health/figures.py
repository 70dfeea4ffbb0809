"""Builds the figures of a group for the tests of this folder."""

from msgspec.structs import replace

from mufakat_server.raft.health.figures import Figures, Level

#: A fast link that was down for a part of the window.
BROKEN = Level(2, 2, 2, missed_seconds=1)


def steady(ms):
    return Level(ms, ms, ms)


def figures_of(nodes="abc", slow_links=(), links=(), **changes):
    """Returns healthy figures with the given changes by node. A slow link, such as "ab", takes 150 ms. `links` has
    other levels by link; None stands for a link that is down."""
    special = dict.fromkeys(slow_links, steady(150)) | dict(links)

    def of(node):
        levels = {peer: special.get("".join(sorted(node + peer)), steady(2)) for peer in {*nodes} - {node}}
        round_trips = {peer: level for peer, level in levels.items() if level}
        return replace(Figures(disk=steady(2), pauses=steady(0), round_trips=round_trips), **changes.get(node, {}))

    return {node: of(node) for node in nodes}
