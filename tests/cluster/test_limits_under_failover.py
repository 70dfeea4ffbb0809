"""Twenty workers in four processes drain a limited queue, while its leader is killed twice.

The limits are judged by the order and the times of the log entries, as a node that is never killed applies them.
The workers' own records confirm the concurrency: a job that runs once runs only while its message is in flight.
A failover lasts from the kill until the killed node is ready again.
"""

import time
from collections import Counter, defaultdict
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import cycle, islice, pairwise
from typing import NamedTuple

import pytest
from celery import Celery

import mufakat.celery
import mufakat.sync
from tests.cluster.recording_node import FILE
from tests.cluster.tools import NODES, kill_process_of, node_folder, patched_cluster, wait_raised, wait_until
from tests.library.adapters import Process, addresses_of
from tests.library.brokers import url_of

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

PER_SECOND, GROUP_CONCURRENCY = 50, 3
#: The default: the deliveries of a tenth of a second.
BURST = 5
#: The tasks of the slow customers take so long that these customers stay at their concurrency.
CUSTOMERS = [*(f"fast{number}" for number in range(8))] * 6 + ["slow0", "slow1"]
#: The rate is measured over this many deliveries before, between and after the failovers.
MEASURED = 500
#: A measurement starts with this many ready tasks, so that it never runs out of them.
BACKLOG = MEASURED + 200
WAIT_SECONDS = 120
PROGRAM = """
import asyncio, os, sys, time
from celery import Celery
import mufakat.celery, mufakat.sync

app = Celery(broker={broker!r})
app.conf.update(task_default_queue="jobs")

def work(task_id, customer):
    began = time.monotonic()
    time.sleep(2 if customer.startswith("slow") else 0.05)
    with open("jobs", "a") as jobs:
        jobs.write(f"{{task_id}} {{customer}} {{os.getpid()}} {{began}} {{time.monotonic()}}\\n")

@app.task(name="job", bind=True)
def job(self):
    work(self.request.id, self.request.headers["mufakat_group"])

def in_thread(task):
    work(task["headers"]["id"], task["headers"]["mufakat_group"])

async def in_loop(task):
    await asyncio.to_thread(in_thread, task)

if __name__ == "__main__":
    is_sync = sys.argv[1] == "sync"
    mk = (mufakat.sync if is_sync else mufakat).connect({addresses!r})
    mk.queue("jobs").worker(concurrency=5)(in_thread if is_sync else in_loop)
    mk.run() if is_sync else asyncio.run(mk.run())
"""
CELERY = ("celery", "--quiet", "-A", "tasks", "worker", "--pool", "threads", "--concurrency", "5")
WORKERS = [
    *((*CELERY, "--without-mingle", "--without-gossip", "--hostname", name) for name in ("one", "two")),
    *(("python", "tasks.py", kind) for kind in ("sync", "async")),
]


class Change(NamedTuple):
    """The start (+1) or the end (-1) of a delivery."""

    step: int
    entry_ms: int
    applied_s: float
    customer: str


def peaks_of(steps: Iterable[tuple[int, str]]) -> dict[str, int]:
    running, peaks = Counter[str](), defaultdict[str, int](int)
    for step, customer in steps:
        running[customer] += step
        peaks[customer] = max(peaks[customer], running[customer])
    assert not any(running.values()), "each start has one end"
    return peaks


def burst_of(times_ms: list[int]) -> float:
    """Returns the largest excess of the deliveries over `PER_SECOND`, among all intervals."""
    level = peak = 0
    for earlier, later in pairwise([times_ms[0], *times_ms]):
        level = max(level - (later - earlier) * PER_SECOND, 0) + 1_000
        peak = max(peak, level)
    return peak / 1_000


def test_limits_hold_and_are_reached_while_the_leader_is_killed_twice(tmp_path):
    sent, customers, killed, windows = [], cycle(CUSTOMERS), [], []
    (jobs := tmp_path / "jobs").touch()

    def count(name: str) -> int:
        return queue.stats()[name]

    def send(customer: str) -> str:
        return app.send_task("job", queue="jobs", headers={"mufakat_group": customer}, retry=False).id

    def has_backlog() -> bool:
        missing = BACKLOG - count("ready")
        if missing > 0:
            # One sender would hardly be faster than the workers.
            with ThreadPoolExecutor(8) as senders:
                sent.extend(senders.map(send, islice(customers, missing + len(CUSTOMERS))))
        return missing <= 0

    def fill() -> None:
        wait_until(has_backlog, timeout_seconds=WAIT_SECONDS)

    def is_working_everywhere() -> bool:
        fill()
        return len({line.split()[2] for line in jobs.read_text().split("\n")[:-1]}) == len(WORKERS)

    def measure() -> None:
        fill()
        began_s, goal = time.monotonic(), count("delivered_total") + MEASURED
        wait_until(lambda: time.sleep(0.2) or count("delivered_total") >= goal, timeout_seconds=WAIT_SECONDS)
        windows.append((began_s, time.monotonic()))

    with patched_cluster(tmp_path / "home", "recording_node") as cluster, ExitStack() as stack:
        addresses = addresses_of(cluster)
        (tmp_path / "tasks.py").write_text(PROGRAM.format(broker=url_of(addresses), addresses=addresses))
        app = stack.enter_context(Celery(broker=url_of(addresses), set_as_current=False))
        queue = stack.enter_context(mufakat.sync.connect(addresses, timeout=WAIT_SECONDS)).queue("jobs")
        for port in cluster.ports():
            wait_raised(port)
        queue.configure(per_second=PER_SECOND, group_concurrency=GROUP_CONCURRENCY)
        fill()
        for command in WORKERS:
            stack.enter_context(Process(tmp_path, *command))
        wait_until(is_working_everywhere, timeout_seconds=WAIT_SECONDS)

        measure()
        for _ in range(2):
            killed.append((leader := cluster.leader("queue"), time.monotonic()))
            kill_process_of(cluster, leader)
            cluster.leader("queue")
            cluster.start(leader)
            killed[-1] += (time.monotonic(),)
            measure()
        wait_until(lambda: time.sleep(0.2) or count("acknowledged_total") == len(sent), timeout_seconds=WAIT_SECONDS)

        witness = min(set(NODES) - {node for node, *_ in killed})
        record, delivered = node_folder(cluster.surroundings, witness) / FILE, count("delivered_total")
        wait_until(lambda: record.read_text().count(" jobs ") >= 2 * delivered)

    check_records(record, jobs, sent=sent, delivered=delivered, windows=windows, killed=killed)


def check_records(record, jobs, *, sent, delivered, windows, killed):
    """Prints and checks the figures. `record` is the file of the witness node, and `jobs` is that of the workers."""
    rows = (line.split() for line in record.read_text().splitlines() if " jobs " in line)
    changes = [Change(int(step), int(ms), float(seconds), customer) for step, ms, seconds, _, customer in rows]
    starts = [each for each in changes if each.step > 0]
    in_log = peaks_of((each.step, each.customer) for each in changes)
    burst = burst_of([each.entry_ms for each in starts])
    rates = [sum(began <= each.applied_s < ended for each in starts) / (ended - began) for began, ended in windows]
    rate = sum(each * (ended - began) for each, (began, ended) in zip(rates, windows, strict=True))
    rate /= sum(ended - began for began, ended in windows)
    ran = [line.split() for line in jobs.read_text().splitlines()]
    runs = Counter(task for task, *_ in ran)
    once = [(customer, float(began), float(ended)) for task, customer, _, began, ended in ran if runs[task] == 1]
    moments = sorted(each for name, began, ended in once for each in ((began, 1, name), (ended, -1, name)))
    in_workers = peaks_of((step, customer) for _, step, customer in moments)

    print(f"{len(sent)} tasks, {len(starts)} deliveries, {runs.total()} runs")
    print(f"runs by process: {sorted(Counter(process for _, _, process, *_ in ran).values())}")
    print(f"most in flight for a customer: {max(in_log.values())}; most running: {max(in_workers.values())}")
    print(f"largest excess over {PER_SECOND} per second in any interval: {burst:g} (burst: {BURST})")
    print(f"outside the failovers: {rate / PER_SECOND:.3f} of the limit;", *(f"{each:.1f}/s" for each in rates))
    for node, began, ended in killed:
        times = [began, *(each.applied_s for each in starts if began < each.applied_s < ended), ended]
        gap = max(later - earlier for earlier, later in pairwise(times))
        print(f"killed {node}: ready again after {ended - began:.1f} s; longest time without a delivery {gap:.1f} s")
    assert delivered == len(starts)
    assert set(sent) == set(runs)
    assert max(in_workers.values()) <= max(in_log.values()) == GROUP_CONCURRENCY
    assert burst <= BURST
    assert rate >= 0.95 * PER_SECOND
