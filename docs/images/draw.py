"""Draws the SVG diagrams of the docs: the groups, sequence diagrams, and the state diagram of a cache line.

    python -m docs.images.draw

The contents come from `SEQUENCES` and from the cache's transition table. A test checks that the committed files are
up to date. On the site, a diagram uses the page's colours (docs/conf.py). As a separate file, it follows the
reader's system theme.
"""

from html import escape
from math import hypot
from pathlib import Path
from typing import NamedTuple

from mufakat_server.services.cache.replicated.directory import TRANSITIONS

FOLDER = Path(__file__).parent

#: Uses the CSS variables of the site's theme, with fallback values for use outside the site.
STYLE = """<style>
.drawing { --paper: #fff; --text: #1f2328; --faint: #8c959f; --mark: #0b6e78; font: 13px sans-serif; }
@media (prefers-color-scheme: dark) {
  .drawing { --paper: #131416; --text: #cfd0d0; --faint: #81868d; --mark: #5cc8d2; }
}
.drawing text { fill: var(--color-foreground-primary, var(--text)); text-anchor: middle; }
.drawing .strong { font-weight: bold; }
.drawing .label { stroke: var(--color-background-primary, var(--paper)); stroke-width: 5; paint-order: stroke; }
.drawing .line { stroke: var(--color-foreground-muted, var(--faint)); fill: none; }
.drawing .arrow { stroke: var(--color-brand-content, var(--mark)); stroke-width: 1.5; fill: none; }
.drawing .head { fill: var(--color-brand-content, var(--mark)); }
.drawing .box { stroke: var(--color-foreground-muted, var(--faint)); }
.drawing .box { fill: var(--color-background-primary, var(--paper)); }
</style>
<defs><marker id="head" markerWidth="9" markerHeight="8" refX="8" refY="4" orient="auto">
<path class="head" d="M0 0 9 4 0 8z"/></marker></defs>"""

COLUMN, ROW, TOP, BOX = 190, 36, 44, 26


class Arrow(NamedTuple):
    """A message arrow between two participants, given by their column indexes."""

    sender: int
    receiver: int
    what: str


class Do(NamedTuple):
    """A local action that one or more participants perform at the same time."""

    who: tuple[int, ...]
    what: str


class Sequence(NamedTuple):
    title: str
    who: tuple[str, ...]
    steps: tuple[Arrow | Do, ...]


SEQUENCES = {
    "write": Sequence(
        "One write",
        ("your program", "node1", "node2, the leader", "node3"),
        (
            Arrow(0, 1, "lock.acquire"),
            Arrow(1, 2, "please put it into the log"),
            Arrow(2, 1, "entry 17"),
            Arrow(2, 3, "entry 17"),
            Do((1, 2, 3), "write to disk"),
            Arrow(1, 2, "17 is on my disk"),
            Do((2,), "a majority has 17"),
            Arrow(2, 1, "17 is committed"),
            Do((1,), "carries out 17"),
            Arrow(1, 0, "ok, token 17"),
        ),
    ),
    "read": Sequence(
        "One read",
        ("your program", "node1", "node2, the leader", "node3"),
        (
            Arrow(0, 1, "lock.status"),
            Arrow(1, 2, "how far is the log?"),
            Do((2,), "two of three follow me"),
            Arrow(2, 1, "up to 17"),
            Do((1,), "has carried out 17"),
            Arrow(1, 0, "who holds the lock"),
        ),
    ),
    "election": Sequence(
        "An election",
        ("your program", "node1", "node2, the leader", "node3"),
        (
            Do((2,), "dies"),
            Arrow(0, 1, "lock.acquire"),
            Do((1,), "waits for a leader"),
            Arrow(3, 1, "would you vote for me?"),
            Arrow(1, 3, "yes, I hear no leader"),
            Arrow(3, 1, "vote for me in term 5"),
            Do((1,), "writes the vote to disk"),
            Arrow(1, 3, "you have my vote"),
            Do((3,), "leads"),
            Arrow(1, 3, "please put it into the log"),
            Arrow(1, 0, "ok, as after any write"),
        ),
    ),
}


def svg(title: str, width: int, height: int, parts: list[str]) -> str:
    head = f'<svg xmlns="http://www.w3.org/2000/svg" class="drawing" role="img" viewBox="0 0 {width} {height}">'
    return "\n".join([head, f"<title>{escape(title)}</title>", STYLE, *parts, "</svg>"]) + "\n"


def text(x: float, y: float, what: str, kind: str = "") -> str:
    style = f' class="{kind}"' if kind else ""
    return f'<text x="{x:g}" y="{y:g}"{style}>{escape(what)}</text>'


def box(x: float, y: float, width: float, what: str, kind: str = "") -> str:
    """Returns a labelled box centred at (x, y)."""
    rect = f'<rect class="box" x="{x - width / 2:g}" y="{y - BOX / 2:g}" width="{width:g}" height="{BOX}" rx="5"/>'
    return rect + text(x, y + 4, what, kind)


def sequence(told: Sequence) -> str:
    """Returns a sequence diagram in which time runs downwards."""
    columns = [COLUMN * (place + 0.5) for place in range(len(told.who))]
    bottom = TOP + ROW * len(told.steps) + ROW // 2
    parts = [f'<path class="line" d="M{x:g} {TOP - 20}V{bottom}"/>' for x in columns]
    parts += [box(x, 20, COLUMN - 30, name, "strong") for x, name in zip(columns, told.who, strict=True)]
    for number, step in enumerate(told.steps, 1):
        y = TOP + ROW * number
        if isinstance(step, Do):
            parts += [box(columns[place], y - 6, COLUMN - 30, step.what) for place in step.who]
            continue
        start, end = columns[step.sender], columns[step.receiver]
        parts.append(f'<path class="arrow" marker-end="url(#head)" d="M{start:g} {y}H{end:g}"/>')
        parts.append(text((start + end) / 2, y - 6, step.what))
    return svg(told.title, COLUMN * len(told.who), bottom + 4, parts)


#: Position of each state. State I is in the middle so that no arrows cross.
PLACES = {"M": (60, 50), "S": (700, 50), "E": (380, 425), "I": (380, 215)}
RADIUS, BEND = 20, 36


def states() -> str:
    """Returns the diagram of a cache line's state transitions on one node, labelled with their events."""
    changes: dict[tuple[str, str], list[str]] = {}
    for (before, event), after in sorted(TRANSITIONS.items(), key=lambda row: row[0][0]):
        if before != after:
            changes.setdefault((before, after), []).append(event.value)
    parts, labels = [], []
    for (before, after), events in changes.items():
        (x1, y1), (x2, y2) = PLACES[before], PLACES[after]
        # If there is also a reverse arrow, bend both arrows apart and put each label at a third of the length.
        bend, part = (BEND / hypot(x2 - x1, y2 - y1), 1 / 3) if (after, before) in changes else (0, 1 / 2)
        x, y = (x1 + x2) / 2 - bend * (y2 - y1), (y1 + y2) / 2 + bend * (x2 - x1)
        start, end = _towards(x1, y1, x, y), _towards(x2, y2, x, y)
        parts.append(f'<path class="arrow" marker-end="url(#head)" d="M{start}Q{x:.0f} {y:.0f} {end}"/>')
        place = (_between(x1, x, x2, part), _between(y1, y, y2, part) + 4)
        labels.append(text(*map(round, place), " or ".join(events), "label"))
    for name, (x, y) in PLACES.items():
        parts += [f'<circle class="box" cx="{x}" cy="{y}" r="{RADIUS}"/>', text(x, y + 5, name, "strong")]
    return svg("The states of a cache line at one node", 760, 450, parts + labels)


def _between(start: float, control: float, end: float, part: float) -> float:
    """Returns one coordinate of a point on a quadratic Bézier curve."""
    return (1 - part) ** 2 * start + 2 * part * (1 - part) * control + part**2 * end


def _towards(x1: float, y1: float, x2: float, y2: float) -> str:
    """Returns the point at which the line from (x1, y1) to (x2, y2) leaves the circle around (x1, y1)."""
    part = RADIUS / hypot(x2 - x1, y2 - y1)
    return f"{x1 + part * (x2 - x1):.0f} {y1 + part * (y2 - y1):.0f}"


#: The title of each group, the prefix of its node ids, and the entries of its log.
GROUPS = (
    ("Locks", "node", ("acquire", "renew", "release")),
    ("Queues", "queue", ("push", "deq", "ack")),
    ("Cache (MESI)", "cache", ("put", "incr", "delete")),
)
GROUP_WIDTH, ENTRY_WIDTH = 270, 56


def groups() -> str:
    """Returns the diagram of the three groups. Each node is a row with its copy of the log."""
    width = GROUP_WIDTH * len(GROUPS)
    parts = [box(width / 2, 16, width - 12, "your programs: HTTP, Python, Redis and SQS clients")]
    for number, (title, prefix, entries) in enumerate(GROUPS):
        left, middle = GROUP_WIDTH * number, GROUP_WIDTH * (number + 0.5)
        parts.append(f'<path class="arrow" marker-end="url(#head)" d="M{middle:g} 29V54"/>')
        parts.append(f'<rect class="box" x="{left + 6}" y="56" width="{GROUP_WIDTH - 12}" height="130" rx="8"/>')
        parts.append(text(middle, 76, f"{title}: one Raft log", "strong"))
        for row in range(3):
            y, is_leader = 100 + 32 * row, row == number
            parts.append(text(left + 46, y + 4, f"{prefix}{row + 1}{' ★' * is_leader}"))
            parts += [box(left + 116 + ENTRY_WIDTH * at, y, ENTRY_WIDTH, each) for at, each in enumerate(entries)]
    parts.append(text(width / 2, 206, "★ The leader copies each entry to the other two nodes.", "label"))
    return svg("Three groups with their logs", width, 214, parts)


def drawings() -> dict[str, str]:
    """Returns the SVG text of each diagram by file name."""
    sequences = {f"{name}.svg": sequence(told) for name, told in SEQUENCES.items()}
    return sequences | {"states.svg": states(), "groups.svg": groups()}


if __name__ == "__main__":
    for name, drawn in drawings().items():
        (FOLDER / name).write_text(drawn, "utf-8")
