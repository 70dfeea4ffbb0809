"""Runs one seed with and without verdicts, and compares the runs once all conditions have lasted `SETTLE_S`:

1. A node that serves all its clients without verdicts also serves them with verdicts.
2. The median latency at the healthy nodes is at most a quarter higher.
3. If all nodes have equal conditions, verdicts move a group's leadership at most once in ten minutes.
4. Without load and packet loss, no healthy node is called sick.

docs/internals/testing.md explains the exceptions.
"""

import gc
import traceback
import zlib
from collections import defaultdict
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import product
from math import inf
from statistics import mean, median
from unittest.mock import patch

from mufakat_server.raft.health.monitor import Monitor
from mufakat_server.services.simulation.world import World, WorldFailed, open_world
from tests.simulation.fixtures.http_requests import ask
from tests.simulation.harness.campaign import Outcome
from tests.simulation.harness.forked import forked
from tests.simulation.harness.run import STORY_LINES, fixed_version
from tests.simulation.health.clients import Clients, Request
from tests.simulation.health.conditions import Conditions
from tests.simulation.health.plan import KINDS, SCARCE, Plan, draw_plan

SETTLE_S, MEASURED_S, TEN_MINUTES_S = 15, 12, 600
#: The time from a transfer until all nodes follow the new leader.
RECOVERY_S = 2
SLOWER_MAX = 1.25
#: Shares of a node's requests: the most that may fail in addition to others, and the most at a healthy node.
MORE_FAILURES_MAX, HEALTHY_FAILURES_MAX = 0.5, 0.1
#: Nodes measure in whole milliseconds, so they cannot see a smaller difference.
RESOLUTION_MS = 1.0
#: A run without verdicts is repeated with this many other random delays before a difference counts.
REPEATS = 6
TRANSFER = "this node is sick, and transfers its leadership"
CORRECTION = "a transfer has harmed a member, and is corrected"
#: Coverage counters that a campaign must reach.
SITUATIONS = (
    *(f"health: {kind}, {scope}" for kind, (scopes, _) in KINDS.items() for scope in scopes),
    *(f"health: {each}" for each in ("equal conditions", "pair of conditions", "twice as fast with verdicts")),
    f"log: {TRANSFER}",
)


@dataclass(slots=True)
class Run:
    #: The requests of the probes that began in the measured time.
    requests: list[Request] = field(default_factory=list)
    #: The rate of the load in that time, and the leaders at its end.
    load_per_second: float = 0
    leaders: set[str] = field(default_factory=set)
    #: The nodes that were sick at any time, in the opinion of any node.
    sick: set[str] = field(default_factory=set)
    #: The times at which verdicts moved the leadership, by group.
    moves_s: dict[str, list[float]] = field(default_factory=partial(defaultdict, list))
    outcome: Outcome = field(default_factory=partial(Outcome, 0))

    def failed_share(self, node: str) -> float:
        return mean([each.status != 200 for each in self.requests if each.node == node])

    def median_ms(self, kind: str, node: str) -> float:
        return median([each.ms for each in self.requests if (each.node, each.kind) == (node, kind)] or [inf])


class _World(World):
    def __init__(self, plan: Plan, run: Run) -> None:
        super().__init__(plan.seed, nodes=len(plan.nodes), groups=tuple(plan.leaders))
        self._run = run

    def on_log(self, process, level, event, fields) -> None:
        super().on_log(process, level, event, fields)
        if event in (TRANSFER, CORRECTION):
            self._run.moves_s[fields["group"]].append(self.loop.now_us / 1e6)
        elif " is sick: " in event:
            self._run.sick.add(event.split()[0])


def run_once(plan: Plan, *, has_verdicts: bool, variant: int = 0) -> Run:
    """Runs the plan. `variant` changes the random delays. Call it in a throwaway process."""
    gc.disable()
    run = Run()
    world, outcome = _World(plan, run), run.outcome
    idle = nullcontext() if has_verdicts else patch.object(Monitor, "_judge", lambda *_: None)
    try:
        with idle, fixed_version(), open_world(world):
            for group, node in plan.leaders.items():
                world.run(ask(world.url(node) + "/admin/transfer_leader", {"group": group, "to": node}))
            clients = Clients(world, plan)
            world.sleep(1.5)
            world.network.random.seed(f"{plan.seed} {variant}")
            world.sleep(variant / 7)
            Conditions(world, plan)
            world.sleep(max(each.start_s for each in plan.conditions) + SETTLE_S)
            _measure(world, clients, run)
            began_s = world.loop.now_us / 1e6 - MEASURED_S - RECOVERY_S
            is_late = any(each[-1] > began_s for each in run.moves_s.values())
            if is_late or (world.cover[f"log: {CORRECTION}"] and any(map(run.failed_share, plan.nodes))):
                world.count("health: exception: measured again after a late transfer or a correction")
                world.sleep(RECOVERY_S)
                _measure(world, clients, run)
            if plan.is_equal and run.moves_s:
                end_us = 1e6 * (min(each[0] for each in run.moves_s.values()) + TEN_MINUTES_S - 1)
                while world.loop.now_us < end_us and max(map(len, run.moves_s.values())) == 1:
                    world.sleep(1)
    except Exception as error:
        outcome.failure, outcome.detail = f"{type(error).__name__}: {error}", traceback.format_exc()
    outcome.failure = next(iter(world.failures), outcome.failure)
    outcome.events, outcome.cover = world.loop.events, world.cover
    outcome.digest = zlib.crc32(str(world.loop.now_us).encode(), world.loop.digest)
    outcome.story = [f"{at_us / 1e6:9.3f} {text[:200]}" for at_us, text in world.story][:STORY_LINES]
    return run


def _measure(world: World, clients: Clients, run: Run) -> None:
    began_s, clients.load_count = world.loop.now_us / 1e6, 0
    world.sleep(MEASURED_S)
    run.requests = [each for each in clients.requests if each.began_s >= began_s]
    assert {each.node for each in run.requests} == {*world.nodes}, "each node must have measurements"
    run.load_per_second = clients.load_count / MEASURED_S
    run.leaders = {node.name for group in world.groups if (node := world.leader(group))}


def harms(plan: Plan, acting: Run, idle: Run) -> Iterator[tuple[str, str]]:
    """Yields the subject and the description of each way in which the run with verdicts is worse."""
    hung = {each.nodes[0] for each in plan.conditions if each.kind == "hung disk"}
    shares = {node: (acting.failed_share(node), idle.failed_share(node)) for node in plan.nodes if node not in hung}
    for node, (share, idle_share) in shares.items():
        share_max = idle_share + MORE_FAILURES_MAX if idle_share else 0
        if share > share_max:
            yield node, f"{node} fails {share:.0%} of its requests, and {idle_share:.0%} without verdicts"
    healthy = {node for node in shares if max(shares[node]) < HEALTHY_FAILURES_MAX} - (plan.suspects & acting.sick)
    if _is_overloaded(plan, idle) and _is_overloaded(plan, acting):
        # The latencies are then waiting times, which depend on the node at which the load enters.
        acting.outcome.cover["health: exception: no leader can carry the load"] = 1
        if SLOWER_MAX * acting.load_per_second < idle.load_per_second:
            yield "load", f"{acting.load_per_second:.0f} requests per second, and {idle.load_per_second:.0f} without"
        return
    swapped = acting.leaders ^ idle.leaders
    for kind, node in product(sorted({each.kind for each in idle.requests}), sorted(healthy)):
        # A leader has more work than a follower, but a shorter way. Two nodes that swap their roles swap that too.
        idle_ms = max(idle.median_ms(kind, each) for each in (swapped if node in swapped else (node,)))
        if (ms := acting.median_ms(kind, node)) > SLOWER_MAX * idle_ms + RESOLUTION_MS:
            yield f"{kind} {node}", f"{kind} at {node} take {ms:.1f} ms, and {idle_ms:.1f} ms without verdicts"


def _is_overloaded(plan: Plan, run: Run) -> bool:
    is_scarce = any(each.is_equal and each.kind in SCARCE for each in plan.conditions)
    return is_scarce and plan.load is not None and SLOWER_MAX * run.load_per_second < plan.load.per_second


def _compare(plan: Plan, acting: Run) -> str:
    """Returns the harms that no exception explains."""
    cover, idle = acting.outcome.cover, _run(plan, has_verdicts=False)
    cover["health: twice as fast with verdicts"] += _is_twice_as_fast(plan, acting, idle)
    found = dict(harms(plan, acting, idle))
    if found and (same := _with_the_same_load(plan, acting, idle)) != plan:
        found = _common(found, harms(plan, _run(same, has_verdicts=True), idle))
        cover["health: exception: no harm at the same load"] += not found
    for variant in range(1, 1 + REPEATS):
        if found:
            # Elections and lost packets make two runs differ by chance.
            found = _common(found, harms(plan, acting, _run(plan, has_verdicts=False, variant=variant)))
            cover["health: exception: the same harm occurs by chance"] += not found
    return "; ".join(found.values())


def _with_the_same_load(plan: Plan, acting: Run, idle: Run) -> Plan:
    """Clients that leave a sick node, or wait less and so send more, can overload another part of the cluster."""
    if plan.load is None:
        return plan
    is_higher = acting.load_per_second > 1.1 * idle.load_per_second > 0
    per_second = idle.load_per_second if is_higher else plan.load.per_second
    return replace(plan, load=replace(plan.load, moves=False, per_second=per_second))


def _common(found: dict[str, str], others: Iterator[tuple[str, str]]) -> dict[str, str]:
    return {subject: found[subject] for subject, _ in others if subject in found}


def _run(plan: Plan, **options) -> Run:
    run = forked(partial(run_once, plan, **options))
    if run.outcome.failure:
        raise WorldFailed(f"in the run with {options}: {run.outcome.failure}")
    return run


def _is_twice_as_fast(plan: Plan, acting: Run, idle: Run) -> bool:
    kind, healthy = f"{plan.loaded_group} writes", {*plan.nodes} - acting.sick
    return any(2 * acting.median_ms(kind, node) < idle.median_ms(kind, node) for node in healthy)


def run_seed(seed: int) -> Outcome:
    """Runs one seed, and returns failures in the outcome instead of raising them."""
    plan = draw_plan(seed)
    acting = forked(partial(run_once, plan, has_verdicts=True))
    outcome = acting.outcome
    outcome.seed, outcome.options, outcome.phase = seed, " --health", "comparison"
    outcome.cover.update(f"health: {each.kind}, {each.scope}" for each in plan.conditions)
    outcome.cover["health: equal conditions"] += plan.is_equal
    outcome.cover["health: pair of conditions"] += len(plan.conditions) > 1
    outcome.cover["health: ten minutes after a transfer"] += plan.is_equal and bool(acting.moves_s)
    if plan.is_equal and any(len(each) > 1 for each in acting.moves_s.values()):
        outcome.failure = outcome.failure or "verdicts move the leadership twice, although all nodes are equal"
    if plan.is_exact and (blamed := acting.sick - plan.suspects):
        outcome.failure = outcome.failure or f"the healthy node {min(blamed)} is called sick"
    # Without a verdict, the two runs would be the same.
    if acting.sick and not outcome.failure:
        outcome.cover["health: a node is sick"] += 1
        try:
            outcome.failure = _compare(plan, acting)
            outcome.is_harm = bool(outcome.failure)
        except WorldFailed as error:
            outcome.failure = str(error)
    outcome.detail += str(plan)
    return outcome
