"""Runs one seed of the whole-node simulation. A run has these phases:

    start     all nodes start and become ready
    faults    clients send requests while the nemesis injects faults
    healed    all faults end; the groups must serve again and the clients must finish
    clear     probes check that no lock or message is left behind, and run the trials
    equal     all replicas reach the same applied index and the same state
    stopped   all nodes receive the stop signal and must exit cleanly
    judged    the histories of the clients are checked

Some seeds continue with the phases of `lasting_faults` and `lost_majority` in `tests.simulation.harness`.
"""

from __future__ import annotations

import errno
import gc
import traceback
import zlib
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from math import ceil
from typing import Any
from unittest.mock import patch

from mufakat_server.common.net.keepalive import PROBES_MAX
from mufakat_server.raft.core.progress import ProgressState
from mufakat_server.raft.storage import DiskFull, StorageError
from mufakat_server.raft.transport.stream import SILENCE_MS
from mufakat_server.services.lock.local.parts import local_locks
from mufakat_server.services.protocols.redis.parts import local_redis
from mufakat_server.services.simulation.loop import Process
from mufakat_server.services.simulation.node import Node
from mufakat_server.services.simulation.world import World, WorldFailed, captured_logs, virtual_keepalive
from tests.simulation.checkers.cache_checker import check_caches
from tests.simulation.checkers.cache_history import Record as CacheRecord
from tests.simulation.checkers.limit_checker import LimitChecker
from tests.simulation.checkers.lock_invariants import LockInvariants
from tests.simulation.checkers.node_invariants import NodeInvariants
from tests.simulation.checkers.queue_history import Record as QueueRecord
from tests.simulation.checkers.raft_invariants import CheckedGroup, replicas_checked
from tests.simulation.checkers.resend_limit import entries_counted
from tests.simulation.clients.bad_workers import JobClient, bad_workers_harm_no_others
from tests.simulation.clients.cache_clients import CacheProbe
from tests.simulation.clients.cache_scenarios import TRIALS as CACHE_TRIALS
from tests.simulation.clients.client import Client
from tests.simulation.clients.collection_clients import (
    CollectionClient,
    CollectionProbe,
    CollectionRecord,
    check_collections,
)
from tests.simulation.clients.library_clients import library_simulated
from tests.simulation.clients.limit_clients import LIMIT_CLIENTS, LimitClient
from tests.simulation.clients.lock_clients import LockClient, LockProbe, LockRecord, check_locks, locks_are_free
from tests.simulation.clients.lock_scenarios import (
    client_leaves_at_its_grant,
    host_sleeps_while_a_lock_is_held,
    node_dies_while_its_client_waits,
)
from tests.simulation.clients.moves import MoveClient
from tests.simulation.clients.queue_clients import QueueClient, check_queues, queues_are_empty
from tests.simulation.clients.queue_scenarios import OWN_QUEUE_TRIALS, trials_of
from tests.simulation.clients.redis_clients import RedisCacheClient
from tests.simulation.clients.schedules import ScheduleClient
from tests.simulation.clients.shutdown_waits import BEGUN_S, begin_waits, check_waits
from tests.simulation.clients.transaction_clients import TransactionClient, TransactionRecord, check_transactions
from tests.simulation.harness import campaign
from tests.simulation.harness.faults import frames_lost, misjudged
from tests.simulation.harness.large_commits import large_commits_counted
from tests.simulation.harness.lasting_faults import run_lasting_faults
from tests.simulation.harness.lost_majority import run_lost_majority
from tests.simulation.harness.nemesis import RESTART_S, STOP_US_MAX, Nemesis
from tests.simulation.harness.operator import Operator
from tests.simulation.harness.payloads import PayloadChecks
from tests.simulation.harness.plan import MODES, Plan
from tests.simulation.harness.reduced_limits import ample_proposals, planned_bounds
from tests.simulation.harness.sharing import SharingDriver
from tests.simulation.mixed.workload import Workload

START_S = 20.0
#: Deadlines after healing: for the groups to serve, the clients to finish, leftovers to disappear, the replicas to
#: converge, pending requests to end, and the nodes to stop.
SERVE_S, CLIENTS_S, CLEAR_S, EQUAL_S, QUIET_S, STOP_S = 4.0, 60.0, 60.0, 20.0, 5.0, 20.0
#: Deadline for the verdicts about sick nodes to end.
RECOVER_S = 12.0
#: Deadline for all locks to expire. It is longer than the longest TTL.
LOCKS_CLEAR_S = 8.0
#: Deadline for restoring or freeing payloads. It is longer than the pause after a failed snapshot.
PAYLOADS_S = 15.0
#: Deadline for a membership change in progress.
MEMBERS_S = 20.0
CLIENTS: dict[str, type[Client]] = {"lock": LockClient, "queue": QueueClient, "cache": RedisCacheClient}
#: Errors with which a node is allowed to exit: its disk failed, or it ran out of file descriptors.
END_ERRNOS = (errno.EIO, errno.EBADF, errno.EMFILE)
#: Number of recent events that are shown with a failure.
STORY_LINES = 20


@dataclass(frozen=True, slots=True)
class Skipped:
    """The parts of a plan that a run skips. Used for shrinking."""

    #: Faults and clients are identified by their sequence numbers.
    faults: frozenset[int] = frozenset()
    clients: frozenset[int] = frozenset()

    def options(self) -> str:
        """Returns the command line options that skip these parts."""
        parts = {"faults": sorted(self.faults), "clients": sorted(self.clients)}
        return "".join(f" --without-{name} {','.join(map(str, each))}" for name, each in parts.items() if each)


@dataclass(slots=True)
class Outcome(campaign.Outcome):
    left_out: Skipped = field(default_factory=Skipped)
    #: Number of faults that were drawn.
    faults: int = 0


class Run:
    def __init__(self, plan: Plan, left_out: Skipped) -> None:
        self.plan = plan
        self.left_out = left_out
        self.world = World(
            plan.seed,
            nodes=plan.node_count,
            groups=plan.groups,
            settings=plan.settings,
            by_name=plan.has_real_network,
        )
        for node, lease_ms in zip(self.world.nodes.values(), plan.leases_ms, strict=False):
            node.variables["MUFAKAT_CACHE_LEASE_MS"] = lease_ms
        self.phase = "start"
        #: When `Nemesis.cut_for_good` partitioned a leader, or None.
        self._silenced_us: int | None = None
        #: Time at which all faults were healed and the groups served again. None until then.
        self.healed_us: int | None = None
        #: Set to True to make the clients finish.
        self.is_over = False
        self.locks = LockRecord()
        self.queues = QueueRecord()
        self.caches = CacheRecord()
        self.collections = CollectionRecord()
        self.transactions = TransactionRecord()
        self.mixed = Workload(self, plan.mix) if plan.mix else None
        self.failed: str = ""
        self.detail: str = ""
        self.world.on_exit = self._on_exit
        self.world.on_log = self._on_log
        self.groups = {name: CheckedGroup(self, name) for name in plan.groups}
        self.sharing = SharingDriver(self)
        self.turns = NodeInvariants(self)
        self.lines = LockInvariants(self)
        self.limits = LimitChecker(self)
        self.world.loop.after_round = self.turns.after_round
        self.operator = Operator(self)
        self.nemesis = Nemesis(self, plan)
        self._stopping = False
        self.clients: list[Client] = []
        self.schedules = ScheduleClient(self, "schedules")
        self.moves = MoveClient(self, "moves")
        self.payloads = PayloadChecks(self) if plan.payload_limits else None
        self.jobs = JobClient(self, "jobs") if plan.has_workers else None

    def fail(self, text: str, error: BaseException | None = None) -> None:
        """Marks the run as failed. Only the first failure is kept."""
        if not self.failed:
            self.failed = text
            self.world.tell("FAILED: " + text[:300].partition("\n")[0])
            if error is not None:
                self.detail = "".join(traceback.format_exception(error))

    def client_failed(self, client: Client, error: BaseException | None) -> None:
        self.fail(f"client {client.name}: {error!r}", error)

    def on_slow(self, client: Client, node: str, path: str, asked_us: int) -> None:
        """Handles the timeout of a patient client. Fails the run unless a fault excuses the delay."""
        self.world.count("a patient client had no answer")
        # Thin lines exist from the start. Sending the first backlog through them can take longer than a client waits.
        is_long_upload = self.phase == "start" and "thin_lines" in self.plan.faults and path == "/queue/enq_batch"
        is_excused = is_long_upload or self._may_still_wait(client, node, path)
        if not is_excused and not self.nemesis.was_affected(node, asked_us):
            self.fail(f"{client.name} had no answer to {path}, asked of {node} at {asked_us}, which nothing hindered")

    def _may_still_wait(self, client: Client, node: str, path: str) -> bool:
        """A Redis command may wait while the log makes progress. If its node is then partitioned, the timeout of
        the command and the wait for a leader start at that moment, or when that node stops leading."""
        if self._silenced_us is None or node != self.nemesis.silent or not path.endswith(" of Redis"):
            return False
        settings = self.world.settings_of(node)
        leads_ms = settings.election_timeout_max_ms + settings.heartbeat_ms
        wait_ms = leads_ms + settings.request_timeout_ms + settings.leader_wait_ms
        return client.now_us - self._silenced_us < 1000 * wait_ms

    def _on_exit(self, node: Node, process: Process, failure: BaseException | None) -> None:
        if failure is not None:
            self.world.tell(f"{node.name} ended by itself: {failure!r}")
            if not may_end(node, failure):
                self.fail(f"{node.name} ended: {failure!r}", failure)
            self.world.count("node ended by itself")
        else:
            self.world.tell(f"{node.name} has stopped")
            self.nemesis.check_stop(node)
            self._check_left_over(node, process)
        if not self._stopping:
            self.nemesis.on_exit(node)

    def _on_log(self, process: str, level: str, event: str, fields: Mapping[str, Any]) -> None:
        World.on_log(self.world, process, level, event, fields)
        if " is sick: " in event:
            self.world.count(event.partition(" is ")[2])
        if event.startswith("a link is blocked") and not self.world.cover["fault: a large packet was lost"]:
            self.fail(f"{process} logs without a black hole: {event}: {fields.get('reason')}")
        error = fields.get("exc_info")
        if isinstance(error, BaseException):
            self.fail(f"{process} logs: {event}: {error!r}", error)

    def _check_left_over(self, node: Node, process: Process) -> None:
        """Checks that a node which stopped cleanly left no task and no listening socket behind."""
        # A process that froze as it ended has not run the callbacks that remove its finished tasks.
        tasks = sorted(task.get_name() for task in process.tasks if not task.done())
        if tasks:
            self.fail(f"{node.name} stopped, and these tasks were left: {', '.join(tasks)}")
        if node.host.listening:
            self.fail(f"{node.name} stopped, and listens still")

    # Phases

    def run(self) -> None:
        world, plan = self.world, self.plan
        self.set_links()
        world.start()
        self._until(self.world.all_serve, START_S, "all nodes serve")
        if self.mixed:
            self._until_told(*self.mixed.first_probe())
            self.mixed.begin()
        if self.payloads:
            self._until_told(self.payloads.client, self.payloads.client.fill, "the queues have a backlog")
        self.phase = "faults"
        self._start_clients()
        self.set_links()
        self._inject_faults()
        if plan.silence_s:
            self.nemesis.cut_for_good()
            self._silenced_us = world.loop.now_us
            self._sleep(plan.silence_s)
            self.nemesis.silent = ""
            self._heal()
        if plan.ending:
            self._sleep(self.nemesis.end(plan.ending))
            self.nemesis.silent = ""
            self._heal()
        self._until(self._none_avoided, RECOVER_S, "no node is sick")
        self.healed_us = world.loop.now_us
        self._sleep(1.0)
        self.is_over = True
        self._until(lambda: all(client.is_done for client in self.clients), CLIENTS_S, "all clients end")
        self._clear()
        self.phase = "equal"
        self._until(self._all_equal, EQUAL_S, "all nodes hold the same")
        self._until(self._all_quiet, QUIET_S, "nothing is under way at any node")
        self.phase = "stopped"
        waits = begin_waits(self)
        self._sleep(BEGUN_S)
        self._stopping = True
        # A new leader needs a moment to learn that a stopped node has removed its waiters.
        self.lines.restarted_us = world.loop.now_us
        self.nemesis.stop_all()
        self._until(self._none_runs, STOP_S, "all nodes stop")
        check_waits(self, waits)
        self.phase = "judged"
        check_locks(self)
        check_queues(self)
        check_caches(self)
        check_collections(self)
        check_transactions(self)
        if self.mixed:
            self.mixed.check()
        self.sharing.checker.check()

    def stop_when_equal(self) -> None:
        """Ends a later phase. The replicas must converge, and the nodes must stop cleanly."""
        self._until(self._all_equal, EQUAL_S, "all nodes hold the same")
        self.nemesis.stop_all()
        self._until(self._none_runs, STOP_S, "all nodes stop")

    def _start_clients(self) -> None:
        plan = self.plan
        for number in range(plan.all_clients):
            if number in self.left_out.clients:
                continue
            group = plan.groups[number % len(plan.groups)]
            if self.mixed:
                client = self.mixed.new_client(number)
            elif number < plan.client_count:
                client = CLIENTS[group](self, f"{group}{number}")
            elif number < plan.client_count + plan.collection_clients:
                client = CollectionClient(self, f"redis{number}")
            else:
                client = TransactionClient(self, f"t{number}")
            self.clients.append(client)
            client.start()
        if "queue" in plan.groups:
            # Add them to `clients`, so that the run waits for their last requests before it checks the results.
            limited = [LimitClient(self, f"limited{number}") for number in range(LIMIT_CLIENTS)]
            others = [self.payloads.client] if self.payloads else [self.schedules, *limited]
            for client in filter(None, (*others, self.jobs, self.moves)):
                self.clients.append(client)
                client.start()

    def _inject_faults(self) -> None:
        plan = self.plan
        for group in self.groups.values():
            group.must_keep_leader = plan.load is not None and plan.load.is_alone
        self.nemesis.begin()
        self._sleep(plan.duration_s + plan.sleep_s)
        self.phase = "healed"
        self.nemesis.stop()
        self._heal()
        for group in self.groups.values():
            group.must_keep_leader = False

    def set_links(self) -> None:
        """Applies the plan's network settings to the links between all existing hosts."""
        for link in self.world.network.links():
            link.delay_us, link.split_permille = self.plan.delay_us, self.plan.split_permille

    def _heal(self) -> None:
        self.nemesis.check_stops()
        self.world.tell("all is healed")
        self.world.heal()
        self._until(lambda: not self.operator.is_busy, MEMBERS_S, "all nodes are members")
        # A node that is still stopping has to end and start again first. `Nemesis.check_stop` limits its time.
        is_stopping = self.nemesis.is_any_stopping
        stop_s = STOP_US_MAX / 1_000_000 + max(RESTART_S) if is_stopping() else 0
        within_s = SERVE_S + stop_s + self._broken_transfer_s()
        self._until(lambda: self.world.all_serve() and not is_stopping(), within_s, "all nodes serve again")

    def _broken_transfer_s(self) -> int:
        """Returns how long a leader may still wait for the reply to a snapshot chunk. If the follower has lost power
        during the request, only TCP keepalive ends that wait."""
        silences_ms = [
            max(SILENCE_MS, node.context.settings.election_timeout_max_ms)
            for node in self.world.nodes.values()
            if node.context
            for replica in node.context.nodes.values()
            if any(each.state is ProgressState.SNAPSHOT for each in replica.core.progress.values())
        ]
        return ceil(max(silences_ms) / 1000) + PROBES_MAX if silences_ms else 0

    def _clear(self) -> None:
        """Checks that abandoned locks, messages and leases disappear, and runs the trials."""
        self.phase = "clear"
        probe = Client(self, "probe")
        if "lock" in self.plan.groups:
            self._until_told(probe, lambda: locks_are_free(self, probe), "all locks are free", LOCKS_CLEAR_S)
            locks = LockProbe(self)
            self._until_told(locks, locks.all_take_locks, "every node takes locks", LOCKS_CLEAR_S)
        if self.plan.groups == ("lock",):
            self._until_told(locks, partial(host_sleeps_while_a_lock_is_held, self, locks), "the host sleeps")
            self._until_told(locks, partial(node_dies_while_its_client_waits, self, locks), "a node dies")
            self._until(self.world.all_serve, SERVE_S, "all nodes serve again")
            self._until_told(locks, partial(client_leaves_at_its_grant, self, locks), "a client leaves")
        if self.payloads:
            self._clear_payloads(self.payloads)
        elif "queue" in self.plan.groups:
            within_s = CLEAR_S + self.schedules.clock_spread_s()
            self._until_told(self.schedules, self.schedules.is_kept, "each due time had its message", within_s)
            self._until_told(self.moves, self.moves.are_over, "all moves are over")
            if self.jobs:
                self._until_told(self.jobs, self.jobs.are_done, "the workers have run all jobs")
            drain = QueueClient(self, "drain")
            self._until_told(drain, lambda: queues_are_empty(drain), "all queues are empty")
            for trial in trials_of(drain):
                self._until_told(drain, partial(trial, self, drain), trial.__name__)
            for trial in OWN_QUEUE_TRIALS:
                self._until_told(probe, partial(trial, self, probe), trial.__name__)
            with ample_proposals(self.world):
                self._until_told(probe, partial(bad_workers_harm_no_others, self, probe), "bad workers are tried")
        if self.plan.collection_clients:
            collections = CollectionProbe(self, "redis probe")
            self._until_told(collections, collections.all_are_woken, "every node wakes its Redis clients")
            if self.plan.compacts_soon:
                self._until_told(collections, collections.subscriber_has_no_gap, "a subscriber's node catches up")
                self._until(self.world.all_serve, SERVE_S, "all nodes serve again")
            self._until_told(collections, collections.read_the_rest, "the list and the stream are read")
        if self.plan.transaction_clients:
            reader = TransactionClient(self, "final reader")
            self._until_told(reader, reader.read_all, "the keys of the transactions are read")
        for last_probe in self.mixed.last_probes() if self.mixed else ():
            self._until_told(*last_probe)
        if "cache" in self.plan.groups and self.plan.client_count:
            caches = CacheProbe(self)
            for try_out in CACHE_TRIALS:
                self._until_told(caches, partial(try_out, self, caches), try_out.__name__)
                self._until(self.world.all_serve, SERVE_S, "all nodes serve again")
            self._until_told(caches, caches.is_clear, "all nodes answer of the cache, and watchers know of all")

    def _clear_payloads(self, payloads: PayloadChecks) -> None:
        """Checks that all damage is repaired, that no message is lost, and that the disk space returns."""
        payloads.begin_scrub()
        self._until(payloads.are_intact, PAYLOADS_S, "all payloads are intact")
        payloads.copy_from_damaged_leader(lambda holds, what: self._until(holds, PAYLOADS_S, what))
        self._until_told(self.moves, self.moves.are_over, "all moves are over")
        drain = QueueClient(self, "drain")
        self._until_told(drain, lambda: queues_are_empty(drain), "all queues are empty")
        self._until(lambda: payloads.are_freed() and payloads.are_intact(), PAYLOADS_S, "unused payloads are freed")
        self._until_told(payloads.client, payloads.client.repeat_pops, "the pops are repeated")

    def _until_told(
        self, probe: Client, ask: Callable[[], Coroutine[Any, Any, bool]], what: str, within_s: float = CLEAR_S
    ) -> None:
        for _ in range(round(within_s)):
            asking = probe.process.start(ask(), what)
            self._until(asking.done, CLEAR_S, what)
            if asking.result():
                return
            self._sleep(1.0)
        self.fail(f"not within {within_s} s: {what}")

    def _sleep(self, seconds: float) -> None:
        self._until(lambda: False, seconds, "")

    def _until(self, holds: Callable[[], bool], within_s: float, what: str) -> None:
        loop = self.world.loop
        until_us = loop.now_us + round(within_s * 1_000_000)
        while not holds():
            if self.failed:
                raise WorldFailed(self.failed)
            if loop.now_us >= until_us:
                if what:
                    self.fail(f"liveness: not within {within_s} s: {what} ({self.standing()})")
                    raise WorldFailed(self.failed)
                return
            loop.run_for(20_000)
            if self.phase == "network":
                # The checkers below know only the clients and faults of the earlier phases.
                continue
            if "lock" in self.plan.groups:
                self.lines.look()
            if "queue" in self.plan.groups:
                self.limits.look()

    def standing(self) -> str:
        """Describes the role and the log of each replica."""
        shown = []
        for node in self.world.nodes.values():
            if node.context is None:
                shown.append(f"{node.name} down")
                continue
            for group, replica in node.context.nodes.items():
                shown.append(
                    f"{node.name} {group} {replica.core.state.role.name.lower()} term {replica.core.state.term} "
                    f"applied {replica.applier.applied_index} of {replica.core.log.last_index} "
                    f"{replica.condition.admission_reason or ''}"
                )
        return "; ".join(shown)

    def _none_runs(self) -> bool:
        return not any(node.is_running for node in self.world.nodes.values())

    def _none_avoided(self) -> bool:
        return not any(node.context.host_state.verdict.avoided for node in self.world.nodes.values() if node.context)

    def _all_equal(self) -> bool:
        for group in self.plan.groups:
            replicas = [node.context.nodes[group] for node in self.world.nodes.values() if node.context]
            if len({replica.applier.applied_index for replica in replicas}) != 1:
                return False
            if replicas[0].applier.applied_index != replicas[0].core.log.last_index:
                return False
            states = {b"".join(replica.machine.snapshot()) for replica in replicas}
            if len(states) != 1:
                self.fail(f"{group}: nodes that applied {replicas[0].applier.applied_index} hold different states")
        return True

    def _all_quiet(self) -> bool:
        """Returns True if no node has a pending request or large commit. All clients have finished by now."""
        for node in self.world.nodes.values():
            here = node.context
            for replica in here.nodes.values() if here else ():
                if len(replica.proposals) or replica.proposals.memory_bytes or len(replica.reads):
                    return False
            if here and not all(replica.machine.has_state for replica in here.nodes.values()):
                return False
            if here and here.services.redis is not None:
                forwarder, cache = local_redis(here).runners.forwarder, here.nodes["cache"]
                store = cache.machine.inner.store
                if forwarder._queued or forwarder._unanswered() or store.large or cache.proposals.gate:
                    return False
            if here and here.services.lock is not None:
                waits = local_locks(here).waits
                if waits.cancelling or waits._waits:
                    return False
        return True


def may_end(node: Node, failure: BaseException) -> bool:
    """Returns True if the node is allowed to exit with this error. A full disk is allowed only during startup."""
    if isinstance(failure, DiskFull):
        return not node.is_serving
    return isinstance(failure, StorageError) or getattr(failure, "errno", None) in END_ERRNOS


@contextmanager
def fixed_version() -> Iterator[None]:
    """Responses contain the version, and their sizes affect the timing. A seed must not depend on the commit."""
    version = "0.0.0.post20260101000000+g000000000"
    with ExitStack() as stack:
        for module in ("operations.status", "protocols.http.stream.route", "protocols.redis.commands.server.info"):
            stack.enter_context(patch(f"mufakat_server.services.{module}.VERSION", version))
        yield


def run_seed(seed: int, left_out: Skipped = Skipped(), group: str = "") -> Outcome:
    """Runs one seed, and returns failures in the outcome instead of raising them. Call it in a throwaway process."""
    # Garbage collection costs time and would run finalizers at unpredictable moments.
    gc.disable()
    option = f" --{group}" if group in MODES else f" --group {group}" * bool(group)
    outcome = Outcome(seed, option + left_out.options(), left_out=left_out)
    run = Run(Plan(seed, group), left_out)
    world = run.world
    try:
        with (
            captured_logs(world),
            virtual_keepalive(world),
            planned_bounds(run.plan),
            entries_counted(run),
            replicas_checked(run),
            large_commits_counted(world),
            frames_lost(run),
            fixed_version(),
            misjudged(run),
            run.sharing.applied(),
            run.mixed.applied() if run.mixed else nullcontext(),
            run.payloads.applied() if run.payloads else nullcontext(),
        ):
            with run.limits.applied(), library_simulated(world) if run.plan.tries_workers else nullcontext():
                run.run()
            if not group:
                run_lasting_faults(run)
                run_lost_majority(run)
    except WorldFailed as error:
        outcome.failure = str(error)
    except Exception as error:
        outcome.failure = f"{type(error).__name__}: {error}"
        outcome.detail = traceback.format_exc()
    outcome.failure = run.failed or outcome.failure
    outcome.detail = run.detail or outcome.detail
    outcome.phase, outcome.events, outcome.cover = run.phase, world.loop.events, world.cover
    outcome.faults = run.nemesis.count
    # Leave out the log counters, because the rate limit for similar log lines depends on real time.
    cover = sorted(each for each in world.cover.items() if not each[0].startswith("log: "))
    told = repr((run.locks.holds, run.queues, run.caches.deeds, run.caches.watches, run.collections, cover))
    outcome.digest = zlib.crc32(f"{told}{run.transactions.history}".encode(), world.loop.digest)
    if outcome.failure:
        outcome.story = [f"{at_us / 1_000_000:9.3f} {text[:200]}" for at_us, text in world.story][-STORY_LINES:]
    world.close()
    return outcome
