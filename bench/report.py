"""Updates the tables of docs/performance.md from the latest complete results.

    python -m bench.report     (`make bench-report`)

The result files are copied to `docs/performance/`. Readers can then inspect the raw data, and the page can be
regenerated without running the benchmarks. Only the text between markers is replaced:

    <!-- measured: peers -->
    <!-- end of peers -->
"""

import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import median
from textwrap import fill

from bench.checkout import HERE
from bench.results import FOLDER, Point, Run, read_run
from bench.scenarios import OURS, PEER_USERS, SCENARIOS, Scenario

PAGE = HERE / "docs" / "performance.md"
KEPT = HERE / "docs" / "performance"

_PART = re.compile(r"<!-- measured: (?P<name>[a-z ]+) -->\n.*?<!-- end of (?P=name) -->", re.DOTALL)
#: Headings for the fields of a case whose names are not clear enough.
_HEADINGS = {"spread": "nodes asked", "way": "protocol", "value_bytes": "bytes of a value", "state": "already stored"}


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (head, ["---"] * len(head), *rows))


def rate(per_second: float) -> str:
    """Formats a rate with three significant digits. Further digits would be noise."""
    return f"{float(f'{per_second:.3g}'):,.0f}/s"


def milliseconds(seconds: float) -> str:
    value = seconds * 1000
    return f"{value:,.{2 if value < 1 else 1 if value < 100 else 0}f} ms"


def spread(ratios: Sequence[float]) -> str:
    """Formats the median, the lowest and the highest ratio."""
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def scenario_table(scenario: Scenario, points: Iterable[Point]) -> str:
    """Returns the throughput and median latency, with a column for each operation and a row for each load."""
    fields = [field for field in scenario.values if field != "work"]
    rows: dict[tuple[object, ...], dict[str, str]] = {}
    for point in points:
        if point.scenario == scenario.name:
            row = rows.setdefault(tuple(getattr(point, field) for field in fields), {})
            failed = f" ({point.failures:,} failed)" if point.failures else ""
            row[point.work] = f"{rate(point.per_second)}, {milliseconds(point.p50)}{failed}"
    works = scenario.values["work"]
    return table(
        [*(_HEADINGS.get(field, field) for field in fields), *works],
        ([*map(_label, load), *(row.get(work, "") for work in works)] for load, row in rows.items()),
    )


def _label(value: object) -> str:
    return f"{value:,}" if isinstance(value, int) else str(value)


def peers_table(points: Iterable[Point]) -> str:
    """Returns a row for each other system and operation, with a column for each number of users."""
    rows: dict[tuple[str, str], list[Point]] = {}
    for point in points:
        rows.setdefault((point.scenario, point.work), []).append(point)
    return table(
        ["beside", "operation", *("one user" if users == 1 else f"{users} users" for users in PEER_USERS)],
        ([*names, *(_beside(row, users) for users in PEER_USERS)] for names, row in rows.items()),
    )


def _beside(points: Sequence[Point], users: int) -> str:
    """Formats Mufakat's speedup and the results of both systems: latency for one user, and throughput otherwise."""
    ours = [point for point in points if point.users == users and point.system == OURS]
    theirs = [point for point in points if point.users == users and point.system != OURS]
    if not ours:
        return ""
    pairs = zip(ours, theirs, strict=True)
    if users == 1:
        ratios = [their.p50 / our.p50 for our, their in pairs]
        results = [milliseconds(median(point.p50 for point in side)) for side in (ours, theirs)]
    else:
        ratios = [our.per_second / their.per_second for our, their in pairs]
        results = [rate(median(point.per_second for point in side)) for side in (ours, theirs)]
    failures = sum(point.failures for point in (*ours, *theirs))
    return f"{spread(ratios)}: {' and '.join(results)}" + (f" ({failures:,} failed)" if failures else "")


def cost_table(points: Iterable[Point]) -> str:
    """Returns the CPU time per operation of all nodes and of the leader, for each number of users."""
    rows: dict[str, dict[int, str]] = {}
    for point in points:
        if (point.scenario, point.system) == ("users", OURS):
            cell = f"{point.processor_us:,.0f} µs ({point.leader_us:,.0f} µs)"
            rows.setdefault(point.work, {})[point.users] = cell
    head = ["operation", *(f"{users:,} users" for users in next(iter(rows.values())))]
    return table(head, ([work, *row.values()] for work, row in rows.items()))


def host(results: Run) -> str:
    machine = results.machine
    text = (
        f"`make bench` measured these figures on one machine with {machine.processors} processors ({machine.model}, "
        f"Linux {machine.kernel.partition('-')[0]}, Python {machine.python}), where a sync of 4 KiB takes "
        f"{milliseconds(machine.fsync_us / 1e6)}. The nodes and all of their users share this machine."
    )
    return fill(text, width=118, break_on_hyphens=False)


def filled_in(page: str) -> str:
    """Returns `page` with the tables of the results in docs/performance/."""
    results = read_run(KEPT / "results.json")
    parts = {
        "host": host(results),
        "peers": peers_table(read_run(KEPT / "peers.json").points),
        "cost": cost_table(results.points),
        **{scenario.name: scenario_table(scenario, results.points) for scenario in SCENARIOS},
    }
    marked = "<!-- measured: {0} -->\n\n{1}\n\n<!-- end of {0} -->"
    return _PART.sub(lambda found: marked.format(found["name"], parts[found["name"]]), page)


def keep_newest(measured: Path = FOLDER, kept: Path = KEPT) -> None:
    """Copies the newest result file of each kind to `kept`. Ignores runs that lack a scenario or a system."""
    wanted = {
        "results": {scenario.name for scenario in SCENARIOS},
        "peers": {point.scenario for point in read_run(KEPT / "peers.json").points},
    }
    for kind, scenarios in wanted.items():
        for path in sorted(measured.glob(f"{kind}-*.json"), reverse=True):
            if scenarios <= {point.scenario for point in read_run(path).points}:
                (kept / f"{kind}.json").write_bytes(path.read_bytes())
                print(f"Taken: {path}")
                break


if __name__ == "__main__":
    keep_newest()
    PAGE.write_text(filled_in(PAGE.read_text("utf-8")), "utf-8")
    print(f"Written: {PAGE}")
