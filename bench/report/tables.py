"""Generates the measured blocks of the pages. Only the text between two markers is replaced:

    <!-- measured: users -->
    <!-- end of users -->
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from statistics import median
from textwrap import fill

from bench.checkout import HERE
from bench.costs.elements import ADDS, FEW, row_name
from bench.formats import number, table, with_range
from bench.results import Point, Results, Samples
from bench.scenarios import OURS, PEERS, REDIS, SINGLE_WORKS, USERS, WORKS, Case, Scenario
from bench.sections import dataset
from bench.systems import LOCK_CYCLE, QUEUE_CYCLE, READ, WRITE

PAGES = (HERE / "README.md", HERE / "docs" / "performance.md", HERE / "docs" / "sizing.md")

BLOCK = re.compile(r"<!-- measured: (?P<name>[a-z ]+) -->.*?<!-- end of (?P=name) -->", re.DOTALL)
#: Headings for the fields of a case whose names are not clear enough.
_HEADINGS = {"spread": "nodes asked", "way": "protocol", "value_bytes": "bytes of a value", "state": "already stored"}


def filled_in(page: str, results: Results) -> str:
    """Returns `page` with all of its blocks regenerated."""
    marked = "<!-- measured: {0} -->\n\n{1}\n\n<!-- end of {0} -->"
    return BLOCK.sub(lambda found: marked.format(found["name"], BLOCKS[found["name"]](results)), page)


def runs_of(results: Results, case: Case) -> list[Point]:
    return [point for point in results["load"].points if point.case == case]


def rates(runs: Sequence[Point]) -> str:
    """Formats the operations per second. Failed operations must not go unnoticed, so they are added."""
    failures = sum(run.failures for run in runs)
    return with_range([run.per_second for run in runs]) + (f", {failures:,} failed" if failures else "")


def latencies(runs: Sequence[Point]) -> str:
    return with_range([1000 * run.p50 for run in runs], digits=2)


def scenario_table(scenario: Scenario, points: Iterable[Point]) -> str:
    """Returns the throughput and median latency, with a column for each operation and a row for each load."""
    fields, works = [field for field in scenario.values if field != "work"], scenario.values["work"]
    rows: dict[tuple[str, ...], dict[str, list[Point]]] = {}
    for point in points:
        load = tuple(str(getattr(point.case, field)) for field in fields)
        rows.setdefault(load, {}).setdefault(point.case.work, []).append(point)

    def cell(runs: list[Point] | None) -> str:
        return f"{rates(runs)} per second, {latencies(runs)} ms" if runs else "-"

    head = [*(_HEADINGS.get(field, field) for field in fields), *works]
    return table(head, ([*load, *(cell(row.get(work)) for work in works)] for load, row in rows.items()))


def _paragraph(text: str) -> str:
    return fill(text, width=118, break_on_hyphens=False, break_long_words=False)


def _headline(results: Results) -> str:
    def per_second(work: str) -> str:
        return number(median(run.per_second for run in runs_of(results, Case(work=work, users=USERS[-1]))), 2)

    return _paragraph(
        f"With {USERS[-1]} HTTP clients, three nodes handle about {per_second(WRITE)} cache writes, "
        f"{per_second(READ)} cache reads, {per_second(LOCK_CYCLE)} locks or {per_second(QUEUE_CYCLE)} acknowledged "
        f"messages per second. Nodes and clients shared {results['load'].machine.processors} processors "
        "([performance](docs/performance.md))."
    )


def _host(results: Results) -> str:
    load = results["load"]
    machine, counts = load.machine, Counter(point.case for point in load.points).values()
    runs = " to ".join(map(str, sorted({min(counts), max(counts)})))
    return _paragraph(
        f"`make bench` measured these figures on {load.date[:10]}. All servers and their clients shared one machine "
        f"with {machine.processors} processors ({machine.model}, Linux {machine.kernel.partition('-')[0]}, Python "
        f"{machine.python}), where an fsync of 4 KiB takes {number(machine.fsync_us / 1000, 2)} ms. A cell has the "
        f"median and the range of alternating runs, by default {runs} runs of {load.effort.seconds:g} s."
    )


def _by_work(
    results: Results, heading: str, rows: Mapping[str, Mapping[str, object]], works: Sequence[str] = WORKS,
    cell: Callable[[Sequence[Point]], str] = rates,
) -> str:  # fmt: skip
    """Returns a column for each operation. `rows` has the fields of `Case` that differ from the defaults."""
    return table(
        [heading, *works],
        ([name, *(cell(runs_of(results, Case(work=work, **row))) for work in works)] for name, row in rows.items()),
    )


def _users(results: Results) -> str:
    return _by_work(results, "users", {str(users): {"users": users} for users in USERS})


def _peers(results: Results) -> str:
    return _by_work(results, "system", {name: {"system": name} for name in (OURS, *PEERS)})


def _peer_latency(results: Results) -> str:
    rows = {name: {"system": name, "users": 1} for name in (OURS, *PEERS)}
    return _by_work(results, "system", rows, SINGLE_WORKS, latencies)


def _variants(results: Results) -> str:
    rows: dict[str, dict[str, object]] = {
        "one node": {"nodes": 1},
        "three nodes": {},
        "five nodes": {"nodes": 5},
        "values of 64 kB": {"value_bytes": 64_000},
        f"stream, {USERS[-1]} users": {"way": "stream", "users": USERS[-1]},
    }
    return _by_work(results, "setup", rows, SINGLE_WORKS)


def _samples(heading: str, samples: Samples) -> str:
    columns = list(next(iter(samples.values())))
    rows = ([name, *(with_range(row[column]) for column in columns)] for name, row in samples.items())
    return table([heading, *columns], rows)


def _redis(results: Results) -> str:
    return _samples("per second", results["redis"].samples)


def _failover(results: Results) -> str:
    section = results["failover"]
    return _samples(f"leader ({section.effort.restarts} runs)", section.samples)


def _dataset(results: Results) -> str:
    section = results["dataset"]
    size_mib = section.effort.data_mib
    keys = (size_mib << 20) // dataset.VALUE_BYTES

    def row(name: str, measured: str) -> list[str]:
        return [name, with_range(section.samples[measured][OURS])]

    text = (
        f"Three cache nodes received {size_mib:,} MiB of values ({keys:,} keys with {dataset.VALUE_BYTES:,} bytes "
        f"each) in {with_range(section.samples[dataset.LOAD][OURS])} s."
    )
    rows = [
        row("usage of `bytes_max`", dataset.COUNTED),
        row("resident memory (RSS), empty", dataset.EMPTY),
        row("RSS after the load", dataset.LOADED),
        row("peak RSS during the load", dataset.PEAK),
        row("RSS after a restart", dataset.RESTARTED),
        row("disk after the load", dataset.DISK),
    ]
    return f"{_paragraph(text)}\n\n{table(['per node', 'MiB'], rows)}"


def _recovery(results: Results) -> str:
    section = results["dataset"]
    names = {
        dataset.RESTART_ONE: "a killed follower restarts",
        dataset.REPLACE_ONE: "a node with an empty disk catches up",
    }
    rows = ([name, with_range(section.samples[row][OURS], digits=2)] for row, name in names.items())
    return table([f"event ({section.effort.restarts} runs)", "seconds until ready"], rows)


def _items(results: Results) -> str:
    section = results["memory"]
    items = section.effort.items

    def size(row: str, system: str = OURS) -> str:
        return f"{median(section.samples[row][system]):.0f}"

    def cells(per_key: int) -> Iterable[str]:
        return (f"{size(name)} ({size(name, REDIS)})" for name in (row_name(add, per_key) for add in ADDS))

    text = (
        f"In addition to its names and its value, a lock needs {size('lock')} bytes, a message {size('queue')} and a "
        f"cache key {size('cache')}. A Redis element of 14 bytes needs these bytes in total (in parentheses: in "
        "Redis itself):"
    )
    head = ["elements per key", *(f"`{add.split()[0]}`" for add in ADDS)]
    return f"{_paragraph(text)}\n\n{table(head, ([f'{each:,}', *cells(each)] for each in (FEW, items)))}"


def _cpu(results: Results) -> str:
    few, many = USERS[1], USERS[-1]

    def row(work: str) -> list[str]:
        leader_us = [[run.leader_us for run in runs_of(results, Case(work=work, users=each))] for each in (few, many)]
        return [work, *map(with_range, leader_us), number(1e6 / median(leader_us[-1]), 2)]

    head = ["operation", f"µs, {few} users", f"µs, {many} users", "derived limit per second"]
    return table(head, (row(work) for work in WORKS if work != READ))


#: The name in a marker -> the function that generates the block.
BLOCKS: Mapping[str, Callable[[Results], str]] = {
    "headline": _headline, "host": _host, "users": _users, "variants": _variants, "peers": _peers,
    "peer latency": _peer_latency, "redis": _redis, "failover": _failover, "dataset": _dataset,
    "recovery": _recovery, "items": _items, "cpu": _cpu,
}  # fmt: skip
