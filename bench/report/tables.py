"""Generates the measured blocks of the pages. Only the text between two markers is replaced:

<!-- measured: peers -->
<!-- end of peers -->
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from statistics import median
from textwrap import fill

from bench.checkout import HERE
from bench.costs.elements import ADDS, FEW, row_name
from bench.formats import number, table, with_range
from bench.report.peers import fixed_rate_table, milliseconds, rates, ratio, ratio_table, sustained_table
from bench.results import Point, Results, Samples
from bench.scenarios import (
    ETCD,
    NATS,
    OTHER_PEERS,
    OURS,
    PEER_CASES,
    REDIS,
    SCALING_SETUPS,
    SCALING_USERS,
    SCALING_WORKS,
    SINGLE_WORKS,
    STREAM_CASES,
    USERS,
    WORKS,
    Case,
    Scenario,
    of_peer,
    scaling_case,
)
from bench.sections import dataset, python
from bench.systems import CONTENDED_LOCK, FEW_WRITES, LOCK_CYCLE, QUEUE_CYCLE, READ, SEND, SHARED_WORKS, WRITE

PAGES = (
    HERE / "README.md",
    HERE / "docs/concepts/performance.md",
    HERE / "docs/internals/benchmarks.md",
    HERE / "docs/operate/sizing.md",
)

BLOCK = re.compile(r"<!-- measured: (?P<name>[a-z ]+) -->.*?<!-- end of (?P=name) -->", re.DOTALL)
#: Headings for the fields of a case whose names are not clear enough.
_HEADINGS = {"value_bytes": "bytes of a value"}
#: The name of a section of the results -> what the pages show of it.
_SUBJECTS = {
    "peers": "short runs and fixed rates against etcd and NATS", "sustained": "long runs", "scaling": "scaling",
    "load": "plain HTTP; Redis and RabbitMQ; CPU time", "redis": "Redis commands", "failover": "leader failures",
    "dataset": "memory and disk; restarts", "memory": "memory per item", "library": "Python cache calls",
    "jobs": "Python jobs", "workers": "workers against Dramatiq and SAQ", "batches": "batches against Celery",
}  # fmt: skip


def filled_in(page: str, results: Results) -> str:
    """Returns `page` with all of its blocks regenerated."""
    marked = "<!-- measured: {0} -->\n\n{1}\n\n<!-- end of {0} -->"
    return BLOCK.sub(lambda found: marked.format(found["name"], BLOCKS[found["name"]](results)), page)


def latencies(runs: Sequence[Point]) -> str:
    return milliseconds(runs, lambda run: run.p50)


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
    peers = results["peers"]

    def per_second(work: str, share: float = 1) -> str:
        case = max((case for case in STREAM_CASES if case.work == work), key=lambda case: case.users)
        if not (runs := peers.runs_of(case)):
            raise ValueError(f"The runs of '{work}' are missing. Run `make bench ONLY=peers`.")
        return number(share * median(run.per_second for run in runs), 2)

    def ratios(peer: str) -> str:
        found = [each for case in STREAM_CASES if of_peer(case).system == peer and (each := ratio(peers, case))]
        if not found:
            raise ValueError(f"The runs of {peer} are missing. Run `make bench ONLY=peers`.")
        # One decimal would round a small loss up to 1.0.
        return f"{min(found):.2f} to {max(found):.2f}"

    return _paragraph(
        f"Three nodes and their clients on {peers.machine.processors} processors handle about {per_second(WRITE)} "
        f"cache writes, {per_second(FEW_WRITES, share=0.95)} cache reads (mixed with 5 % writes), "
        f"{per_second(LOCK_CYCLE)} locks or {per_second(QUEUE_CYCLE)} "
        f"acknowledged messages per second over the stream. In short runs, Mufakat reaches {ratios(ETCD)} "
        f"times the rate of etcd, and {ratios(NATS)} times that of NATS JetStream "
        f"([performance](docs/concepts/performance.md)). The nodes ran on Python {peers.machine.python}."
    )


def _host(results: Results) -> str:
    """Names each combination of date, host and Python, with the sections that it applies to."""
    setups: dict[str, list[str]] = {}
    for name in (name for name in _SUBJECTS if name in results):
        date, machine = results[name].date[:10], results[name].machine
        host = f"{machine.processors} processors ({machine.model}, Linux {machine.kernel.partition('-')[0]})"
        setups.setdefault(f"{date}, {host}, Python {machine.python}", []).append(name)

    def item(setup: str, names: list[str]) -> str:
        fsync_ms = number(median(results[name].machine.fsync_us for name in names) / 1000, 2)
        text = f"- {setup}, {fsync_ms} ms per fsync of 4 KiB."
        if len(setups) > 1:
            text += f" Used for: {'; '.join(_SUBJECTS[name] for name in names)}."
        return _paragraph(text).replace("\n", "\n  ")

    effort = results["peers"].effort
    text = _paragraph(
        f"`make bench` alternates the systems. Unless a table says otherwise, a figure has {effort.rounds} runs of "
        f"{effort.native_seconds:g} s with the Go generator, or of {results['load'].effort.seconds:g} s with other "
        "generators. All servers and their clients shared one machine, so compare rates only within one setup:"
    )
    return "\n".join([text, "", *(item(*each) for each in setups.items())])


def _service(*works: str) -> Callable[[Results], str]:
    """Returns the generator of one service's rows of the comparison with the peers."""
    return lambda results: ratio_table(results["peers"], [case for case in PEER_CASES if case.work in works])


def _scaling(results: Results) -> str:
    section, users = results["scaling"], SCALING_USERS[-1]
    rows = (
        [setup, *(rates(section.runs_of(scaling_case(setup, work, users))) for work in SCALING_WORKS)]
        for setup in SCALING_SETUPS
    )
    runs = f"{section.effort.restarts} runs of {2 * section.effort.native_seconds:g} s"
    return table([f"{users:,} users ({runs})", *SCALING_WORKS], rows)


def _other_latency(results: Results) -> str:
    runs_of = results["load"].runs_of
    rows = (
        [name, *(latencies(runs_of(Case(work=work, system=name, users=1))) for work in SINGLE_WORKS)]
        for name in (OURS, *OTHER_PEERS)
    )
    return table(["system", *SINGLE_WORKS], rows)


def _samples(heading: str, samples: Samples) -> str:
    columns = list(next(iter(samples.values())))
    rows = ([name, *(with_range(row[column]) for column in columns)] for name, row in samples.items())
    return table([heading, *columns], rows)


def _redis(results: Results) -> str:
    return _samples("per second", results["redis"].samples)


def _library(results: Results) -> str:
    if "library" not in results:
        return "`make bench ONLY=library` measures this table."
    samples = results["library"].samples
    columns = list(next(iter(samples.values())))
    rate_columns, cpu_columns = columns[::2], columns[1::2]
    if len(rate_columns) == 1:
        return _samples("call", samples)

    def cells(row: Mapping[str, Sequence[float]]) -> list[str]:
        ours, theirs = (row[column] for column in rate_columns)
        cpu_us = (number(median(row[column])) for column in cpu_columns)
        return [with_range(ours), with_range(theirs), f"{median(ours) / median(theirs):.2f}", *cpu_us]

    head = ["call", *rate_columns, "ratio", *cpu_columns]
    return table(head, ([name, *cells(row)] for name, row in samples.items()))


def _jobs(results: Results) -> str:
    if "jobs" not in results:
        return "`make bench ONLY=jobs` measures this table."
    return _samples("system", results["jobs"].samples)


def _batches(results: Results) -> str:
    if "batches" not in results:
        return "`make bench ONLY=batches` measures this table."
    samples, columns = results["batches"].samples, (python.BATCH_MS, python.SUBMIT_MS)
    rows = [[worker, *(with_range(row[each]) for each in columns)] for worker, row in samples.items()]
    ours = [row for worker, row in samples.items() if worker.startswith(python.OUR_WORKER)]
    theirs = [row for worker, row in samples.items() if not worker.startswith(python.OUR_WORKER)]
    if ours and theirs:
        best = [[min(median(row[each]) for row in side) for side in (theirs, ours)] for each in columns]
        rows.append(["Celery's best time / our best time", *(f"{celery / own:.2f}" for celery, own in best)])
    return table(["worker", *columns], rows)


def _workers(results: Results) -> str:
    if "workers" not in results:
        return "`make bench ONLY=workers` measures this table."
    samples = results["workers"].samples
    suffix, ours = f", {python.PER_SECOND}", python.OUR_WORKER
    rates = {
        (jobs, column.removesuffix(suffix)): runs
        for jobs, row in samples.items()
        for column, runs in row.items()
        if column.endswith(suffix)
    }

    def cells(jobs: str, system: str) -> list[str]:
        runs, our_runs = rates[jobs, system], rates.get((jobs, ours))
        ratio = f"{median(our_runs) / median(runs):.2f}" if our_runs and system != ours else ""
        return [jobs, system, with_range(runs), ratio, number(median(samples[jobs][f"{system}, {python.CPU_US}"]))]

    head = ["concurrent jobs", "system", "handled per second", "our rate / its rate", python.CPU_US]
    text = table(head, (cells(*each) for each in rates))
    # The best setup of each side, by the kind of job and by whether it is ours.
    best: dict[tuple[str, bool], float] = {}
    for (jobs, system), runs in rates.items():
        side = jobs.partition(",")[0], system == ours
        best[side] = max(best.get(side, 0.0), median(runs))
    ratios = [
        f"{rate / best[kind, False]:.2f} of its peer's rate with {kind}"
        for (kind, is_ours), rate in best.items()
        if is_ours and (kind, False) in best
    ]
    summary = f"With the best setup of each system, our worker has {', and '.join(ratios)}."
    return f"{text}\n\n{_paragraph(summary)}" if ratios else text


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
        f"cache key {size('cache')}. A Redis element of 14 bytes needs these "
        "bytes in total (in parentheses: in Redis itself):"
    )
    head = ["elements per key", *(f"`{add.split()[0]}`" for add in ADDS)]
    return f"{_paragraph(text)}\n\n{table(head, ([f'{each:,}', *cells(each)] for each in (FEW, items)))}"


def _cpu(results: Results) -> str:
    few, many, runs_of = USERS[1], USERS[-1], results["load"].runs_of

    def row(work: str) -> list[str]:
        leader_us = [[run.leader_us for run in runs_of(Case(work=work, users=each))] for each in (few, many)]
        return [work, *map(with_range, leader_us)]

    head = ["operation", f"µs, {few} users", f"µs, {many} users"]
    return table(head, (row(work) for work in WORKS if work != READ))


#: The name in a marker -> the function that generates the block.
BLOCKS: Mapping[str, Callable[[Results], str]] = {
    "headline": _headline, "host": _host, "scaling": _scaling,
    "cache": _service(WRITE, READ, *SHARED_WORKS), "locks": _service(LOCK_CYCLE, CONTENDED_LOCK),
    "queues": _service(SEND, QUEUE_CYCLE),
    "fixed rate": lambda results: fixed_rate_table(results["peers"]),
    "sustained": lambda results: sustained_table(results["sustained"]),
    "other latency": _other_latency, "redis": _redis, "failover": _failover, "dataset": _dataset,
    "recovery": _recovery, "items": _items, "cpu": _cpu, "library": _library, "jobs": _jobs,
    "workers": _workers,
    "batches": _batches,
}  # fmt: skip
