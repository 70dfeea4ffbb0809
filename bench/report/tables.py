"""Generates the Markdown tables and sentences of the report, with one function for each part of the page."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from textwrap import fill

from bench.report.comparison import Pairing, pairings
from bench.report.labels import LONG, SHORT, joined, milliseconds, rate
from bench.report.measured import Measured, median
from bench.report.model import OURS, Limit, limit
from bench.results import Machine, Point
from bench.systems.baseline import Floor

#: CPU counts for which the throughput is predicted.
PROCESSORS = (4, 8)
#: The page shows only the comparisons with this value size (bytes) and these numbers of users.
SMALL = 100
FEW_AND_MANY = (1, 64)


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (head, ["---"] * len(head), *rows))


def summary(measured: Measured) -> str:
    """Returns the overview table of throughput and median latency."""
    points = measured.points("users", system=OURS)
    counts = sorted({point.users for point in points})
    by_work: dict[str, dict[int, Point]] = {}
    for point in points:
        by_work.setdefault(point.work, {})[point.users] = point
    rows = [
        [LONG[work], *(_figures(row.get(users)) for users in counts), _of_the_floor(measured, row)]
        for work, row in by_work.items()
    ]
    head = ["done in a second, and median time", *(f"{users:,} users" for users in counts), "of bare HTTP"]
    return f"{_where(measured)}\n\n{table(head, rows)}"


def _figures(point: Point | None) -> str:
    return f"{rate(point.per_second)}/s, {milliseconds(point.p50)} ms" if point else ""


def _of_the_floor(measured: Measured, row: Mapping[int, Point]) -> str:
    """Returns the throughput as a percentage of the bare aiohttp baseline, at the middle user count."""
    users = sorted(row)[len(row) // 2]
    floors = measured.points("users", system=Floor.name, work=row[users].work, users=users)
    return f"{100 * row[users].per_second / floors[0].per_second:.0f} %" if floors else ""


def _where(measured: Measured) -> str:
    results = measured.results
    return fill(
        f"Measured by `make bench` on {_machine(results.machine)}. Three nodes and all of their users share it. "
        "[All figures](performance/results.json), with percentiles, say of which version they are.",
        width=118, break_on_hyphens=False,
    )  # fmt: skip


def _machine(machine: Machine) -> str:
    return (
        f"one machine with {machine.processors} processors ({machine.model}, "
        f"Linux {machine.kernel.partition('-')[0]}, Python {machine.python}), "
        f"where it takes {milliseconds(machine.fsync_us / 1e6)} ms to make 4 KiB durable"
    )


def peers(measured: Measured) -> str:
    """Returns the comparison table for small values, with one user and with many. The result file has the other
    rows."""
    rows: dict[tuple[str, str], dict[int, Pairing]] = {}
    for pairing in pairings(measured):
        if pairing.ours[0].value_bytes == SMALL:
            rows.setdefault((pairing.system, pairing.work), {}).setdefault(pairing.ours[0].users, pairing)
    if not measured.peers or not rows:
        return ""
    head = ["beside", "", *("one user" if users == 1 else f"{users} users" for users in FEW_AND_MANY)]
    cells = [
        [system, work, *(_beside(row.get(users)) for users in FEW_AND_MANY)] for (system, work), row in rows.items()
    ]
    return "\n\n".join([table(head, cells), _slower(rows), "\n".join(_promises(measured))])


def _beside(pairing: Pairing | None) -> str:
    if not pairing:
        return ""
    spread = f"{pairing.ratios[0]:.2f} to {pairing.ratios[-1]:.2f}"
    return f"**{pairing.ratio:.2f}** ({spread}): {_side(pairing.ours)} and {_side(pairing.theirs)}"


def _side(points: Sequence[Point]) -> str:
    if points[0].users == 1:
        return f"{milliseconds(median(points, 'p50'))} ms"
    return f"{rate(median(points, 'per_second'))}/s"


def _slower(rows: Mapping[tuple[str, str], Mapping[int, Pairing]]) -> str:
    ratios = [row[users].ratio for row in rows.values() for users in FEW_AND_MANY if users in row]
    return f"Mufakat is slower in {sum(ratio < 1 for ratio in ratios)} of these {len(ratios)} comparisons."


def _promises(measured: Measured) -> Iterator[str]:
    """Yields the durability guarantee of an acknowledged write in each system."""
    assert measured.peers is not None
    yield "What has happened when a system says that a write is done:\n"
    for system in dict.fromkeys(point.system for point in measured.peers.points):
        if system in measured.peers.settings:
            yield f"- {system}: {measured.peers.settings[system]}"


def spread(measured: Measured) -> str:
    """Returns a table that compares sending all requests to the leader with spreading them over all nodes."""
    points = measured.points("spread")
    if not points:
        return ""
    users = points[0].users
    by_work: dict[str, dict[str, Point]] = {}
    for point in points:
        by_work.setdefault(point.work, {})[point.spread] = point
    return table(
        ["", f"all ask the leader, {users}", f"all nodes are asked, {users}"],
        [[LONG[work], _figures(row.get("leader")), _figures(row.get("all"))] for work, row in by_work.items()],
    )


def failover(measured: Measured) -> str:
    if not (told := measured.failover):
        return ""
    return (
        f"Of {sum(told.calls):,} calls {told.failures or 'none'} failed. The longest time in which no call ended was "
        f"{milliseconds(told.gap_seconds)} ms."
    )


def limits(measured: Measured) -> str:
    """Returns tables with each operation's fitted model, its error, and its predictions for larger hosts."""
    found = [one for work in SHORT if (one := limit(measured, work))]
    if not found:
        return ""
    first = found[0]
    laws = table(
        ["", "processor time of all nodes, in µs", "largest error", f"the leader, with {first.users:,} users"],
        [
            [LONG[each.work], _law(each), f"{100 * each.cost.error:.0f} %", f"{each.leader_us:,.0f} µs"]
            for each in found
        ],
    )
    machines = table(
        [f"in a second, with {first.users:,} users", f"{first.processors} processors, measured (by the model)",
         *(f"{processors} processors" for processors in PROCESSORS)],
        [
            [LONG[each.work], f"{rate(each.measured)} ({rate(each.predicted(each.processors))})",
             *(rate(each.predicted(processors)) for processors in PROCESSORS)]
            for each in found
        ],
    )  # fmt: skip
    return f"{laws}\n\n{machines}"


def _law(found: Limit) -> str:
    return f"{found.cost.own_us:,.0f} + {found.cost.shared_us:,.0f} / √users"


def refusals(measured: Measured) -> str:
    """Returns a sentence about failed requests, which high throughput could otherwise hide."""
    failures = sum(point.failures for point in measured.results.points)
    failed = sorted({point.scenario for point in measured.results.points if point.failures})
    return f"{failures:,} requests were refused ({joined(failed)})." if failed else "No request was refused."
