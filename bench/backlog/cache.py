"""Measures the restart of a node with a large cache, and the memory of a follower that installs its snapshot.

Each version fills a group of one node through its own API, with few snapshots. That is much faster than filling three
nodes. A last snapshot then covers all keys, so both versions restart with an almost empty log.
"""

import re
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import cycle
from pathlib import Path
from statistics import median

from bench.backlog.clusters import leader, restart, start, status, stopping, temporary_home
from bench.backlog.figures import Figures, listed, say
from bench.backlog.probes import MIB, anonymous_mib, memory_peaks
from bench.backlog.traffic import Progress
from bench.checkout import HERE, code_path, programs, temporary_worktree
from bench.http import fetch
from bench.nodes import Nodes
from bench.operating import STEP_SECONDS_MAX, ask, join, wait_for, wait_idle
from bench.systems.mufakat import free_addresses
from bench.users import Address, Refused

BASE = "0f372011"
KEYS, VALUE_BYTES = 1_000_000, 1_024
RESTART_RATIO_MAX = 0.5
INSTALL_RATIO_BELOW = 1.3
_RESTARTS = 3
_BATCH = 500
#: The longest log is this share of the measured interval between two snapshots.
_INTERVAL_SHARE = 0.97
_SNAPSHOT_ENTRIES = 2_500
#: With these settings, small writes cause a snapshot, and large writes hardly ever do.
_ON_DEMAND = {"MUFAKAT_SNAPSHOT_ENTRIES": str(_SNAPSHOT_ENTRIES), "MUFAKAT_SNAPSHOT_BYTES": str(1 << 40)}


def measure(figures: Figures, mib: int | None) -> None:
    keys = mib * MIB // VALUE_BYTES if mib else KEYS
    *addresses, base_address = free_addresses(4)
    with temporary_home() as home:
        _fill(home, addresses[0], HERE, keys)
        with _nodes(home, addresses[:1], HERE) as ours:
            with temporary_worktree(BASE) as base, temporary_home() as base_home:
                _fill(base_home, base_address, base, keys)
                with _nodes(base_home, [base_address], base) as theirs:
                    _compare_restarts(figures, ours, theirs, keys)
            _restart_with_longest_log(figures, ours, keys)
        settings = {**_ON_DEMAND, "MUFAKAT_LOG_RETAINED_BYTES_MAX": "0", "MUFAKAT_JOIN": "true"}
        with _nodes(home, addresses, HERE, **settings) as nodes:
            _install(figures, nodes, keys)


@contextmanager
def _nodes(home: Path, addresses: Sequence[Address], checkout: Path, **settings: str) -> Iterator[Nodes]:
    environ = {"MUFAKAT_GROUPS": "cache", "PYTHONPATH": code_path(checkout), **settings}
    mufakat = programs(checkout) / "mufakat"
    with stopping(Nodes(home, addresses, prefixes=(), mufakat=mufakat, redis_ports=(), **environ)) as nodes:
        yield nodes


def _fill(home: Path, address: Address, checkout: Path, keys: int) -> None:
    with _nodes(home, [address], checkout, **_ON_DEMAND) as nodes:
        start(nodes)
        say(f"Writing {keys:,} keys of 1 KiB with the code in {checkout} (log version {status(nodes)['version']}).")
        limits = {"bytes_max": 2 * keys * VALUE_BYTES, "lines_max": 2 * keys}
        ask(address, "/admin/limits", {"group": "cache", "limits": limits})
        progress = Progress(keys)
        for first in range(0, keys, _BATCH):
            _write(address, first, keys)
            progress.show(first)
        _take_snapshot(nodes, 0)


def _write(address: Address, first: int, keys: int) -> None:
    numbers = range(first, min(keys, first + _BATCH))
    items = [{"key": f"user:{number:011}", "val": f"{number:016}" * (VALUE_BYTES // 16)} for number in numbers]
    ask(address, "/cache/mput", {"items": items})


def _take_snapshot(nodes: Nodes, number: int) -> None:
    """Writes small entries until a snapshot covers the present log. The node must have the settings `_ON_DEMAND`."""
    wanted = status(nodes, number)["last_index"]

    def is_taken() -> bool:
        wait_idle(nodes)
        now = status(nodes, number)
        if now["snapshot_index"] >= wanted:
            return True
        for _ in range(now["snapshot_index"] + _SNAPSHOT_ENTRIES - now["last_index"]):
            _write(nodes.addresses[number], 0, 1)
        return False

    wait_for(is_taken, "a snapshot")


def _compare_restarts(figures: Figures, ours: Nodes, theirs: Nodes, keys: int) -> None:
    say(f"Restarting both versions {_RESTARTS} times, alternately, with the default settings.")
    seconds: dict[Nodes, list[float]] = {ours: [], theirs: []}
    entries = {}
    for number in range(_RESTARTS):
        for nodes in (theirs, ours) if number % 2 else (ours, theirs):
            seconds[nodes].append(start(nodes))
            _check_keys(nodes.addresses[0], keys)
            now = status(nodes)
            entries[nodes] = now["last_index"] - now["snapshot_index"]
            nodes.stop_all()
            say(f"  {'this checkout' if nodes is ours else BASE}: {seconds[nodes][-1]:.1f} s")
    for nodes, name in ((ours, "this checkout"), (theirs, BASE)):
        what = f"restart of {name}, {entries[nodes]:,} small entries after the snapshot"
        figures.note(what, listed(seconds[nodes], "s"))
    ratio = median(seconds[ours]) / median(seconds[theirs])
    figures.at_most(f"restart: ratio of the medians to {BASE}", [ratio], RESTART_RATIO_MAX)


def _restart_with_longest_log(figures: Figures, nodes: Nodes, keys: int) -> None:
    """Counts the writes between two snapshots, and then stops shortly before the next snapshot."""
    say("Overwriting keys to find the interval between snapshots.")
    start(nodes)
    firsts, indexes = cycle(range(0, keys - _BATCH + 1, _BATCH)), []

    def write() -> int:
        _write(nodes.addresses[0], next(firsts), keys)
        now = status(nodes)
        indexes.append(now["last_index"])
        return int(now["snapshot_index"])

    old = status(nodes)["snapshot_index"]
    while (new := write()) == old:
        pass
    interval = sum(index <= new for index in indexes)
    wait_idle(nodes)
    snapshot = status(nodes)["snapshot_index"]
    for _ in range(int(interval * _INTERVAL_SHARE) - sum(index > snapshot for index in indexes)):
        write()
    wait_idle(nodes)
    if status(nodes)["snapshot_index"] != snapshot:
        raise Refused("The node took a snapshot earlier than in the previous interval.")
    batches = sum(index > snapshot for index in indexes)
    log = f"{batches * _BATCH * VALUE_BYTES / MIB:,.0f} MiB of values, {batches / interval:.0%} of the interval"
    figures.note(f"restart with the longest log ({log})", listed([restart(nodes)], "s"))
    _check_keys(nodes.addresses[0], keys)


def _install(figures: Figures, nodes: Nodes, keys: int) -> None:
    say("Adding two nodes. One is then frozen until the leader has dropped the entries that it needs.")
    nodes.start(0)
    nodes.wait_ready([0], STEP_SECONDS_MAX)
    # The new nodes get no long log, which would count as a part of their state.
    _take_snapshot(nodes, 0)
    for number in (1, 2):
        join(nodes, number, nodes.addresses[0])
    wait_idle(nodes)
    leading = leader(nodes)
    follower = (leading + 1) % len(nodes.ids)
    before, received = anonymous_mib(nodes.processes)[follower], _snapshots_received(nodes.addresses[follower])
    nodes.signal(follower, signal.SIGSTOP)
    # The follower still gets the entries that wait in its socket.
    reachable = status(nodes, leading)["last_index"] + _SNAPSHOT_ENTRIES // 2

    def is_dropped() -> bool:
        _write(nodes.addresses[leading], 0, 1)
        _take_snapshot(nodes, leading)
        return bool(status(nodes, leading)["first_index"] > reachable)

    wait_for(is_dropped, "the leader to drop its log")
    last = status(nodes, leading)["last_index"]
    with memory_peaks(lambda: nodes.processes) as peaks:
        nodes.signal(follower, signal.SIGCONT)
        wait_for(lambda: status(nodes, follower)["applied_index"] >= last, "the follower to catch up")
        wait_idle(nodes)
    if _snapshots_received(nodes.addresses[follower]) == received:
        raise Refused("The follower caught up without a snapshot.")
    _check_keys(nodes.addresses[follower], keys)
    ratio, what = peaks[follower] / before, "installing a snapshot: peak memory (RssAnon) to the memory before"
    shown = f"{ratio:.2f} ({peaks[follower]:,.0f} MiB to {before:,.0f} MiB)"
    figures.check(what, shown, f"below {INSTALL_RATIO_BELOW}", is_reached=ratio < INSTALL_RATIO_BELOW)


def _snapshots_received(address: Address) -> float:
    metrics = fetch(address, "/metrics", seconds_max=STEP_SECONDS_MAX)
    return float(re.findall(rb"\nmufakat_snapshots_received_total\S* (\S+)", metrics)[0])


def _check_keys(address: Address, keys: int) -> None:
    if (stored := ask(address, "/admin/limits")["groups"]["cache"]["lines_max"]["used"]) != keys:
        raise Refused(f"The cache has {stored:,} of {keys:,} keys.")
