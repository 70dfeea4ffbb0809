"""Runs one slow or large request at the leader, and replicates it as a large commit.

The request runs in slices (`services.protocols.redis.staging.long_runs`) on the leader's replica. It reserves each
key at its first use, so it never has to run again because of another client. Commands on other keys pass it.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from enum import Enum, auto

from mufakat_server.common.system.runtime import settle
from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.replicated.commands import BeginLarge, DecideLarge, StagePart
from mufakat_server.services.cache.replicated.large_commits import DISCARDED
from mufakat_server.services.cache.replicated.results import WriteResult
from mufakat_server.services.cache.replicated.uploads import in_pieces

from ..resp.glob_patterns import check_pattern
from ..scripts.lua import Interpreter
from ..staging.long_runs import Abandoned, LongRun
from ..staging.types import Listing
from ..views import Views
from .batch import Batch, Job
from .late_replies import catch_up
from .log_commands import parts_of, refusal_of
from .reservations import LISTINGS_MAX, Reservations
from .stalls import StallRecords
from .unapplied import Origin

#: A larger part has one large value or element, and is replicated in pieces.
PART_BYTES_MAX = 2 << 20


class Phase(Enum):
    RUNNING = auto()
    STAGING = auto()
    #: The decision is in the log, at `last_index`.
    DECIDING = auto()


class LongWrite:
    """The writer calls `on_turn` in each turn, and `cancel` if the write fails or this node stops leading."""

    def __init__(
        self,
        context: NodeContext,
        views: Views,
        stalls: StallRecords,
        reservations: Reservations,
        origin: Origin,
        job: Job,
    ) -> None:
        self._views = views
        self._stalls = stalls
        self._context = context
        self._node = replica_of(context)
        self._term = self._node.term
        self._reservations = reservations
        self.origin, self.job = origin, job
        self.phase = Phase.RUNNING
        #: The log index of the latest entry of this write. Earlier ones are applied.
        self.last_index = 0
        #: The result of the entry that has failed, or that would fail.
        self.failure: WriteResult | None = None
        self._run = LongRun()
        #: True if the last slice has stalled this node.
        self._is_in_doubt = False
        self._turn: asyncio.Future[None] | None = None

    def start(self, interpreter: Interpreter, on_bug: Callable[[Exception], None]) -> None:
        async def run() -> None:
            try:
                await self._run.run(lambda: self._write(interpreter), self._slice)
            except Abandoned:
                pass
            except Exception as error:
                on_bug(error)

        self._reservations.changed_at = {}
        self._context.background.start("run a long Redis command", run())

    def cancel(self) -> None:
        self._run.abandon()
        self.on_turn()

    def on_turn(self) -> None:
        if self._turn is not None:
            settle(self._turn, None)

    @asynccontextmanager
    async def _slice(self) -> AsyncIterator[None]:
        """Times a slice until the event loop continues. After a stall, first ends a write that is already lost,
        because its next slice could stall the node again."""
        node, environment = self._node, self._context.environment
        if self._is_in_doubt and self.phase is Phase.RUNNING and self.last_index <= node.applied_index():
            self._is_in_doubt = False
            await catch_up(node)
            if not node.leads or node.term != self._term or node.machine.inner.store.large is None:
                self.failure = DISCARDED
                self._run.abandon()
                node.wake()
        # The later phases run none of the client's code, and their steps are bounded.
        is_running, began_ms, began_cpu_s = self.phase is Phase.RUNNING, environment.clock_ms(), environment.cpu_s()
        yield
        if is_running and self._stalls.has_worked(began_cpu_s):
            asyncio.get_running_loop().call_soon(self._after_slice, began_ms)

    def _after_slice(self, began_ms: int) -> None:
        records, blocked_ms = self._stalls, self._context.environment.clock_ms() - began_ms
        self._is_in_doubt = records.is_stall(blocked_ms)
        records.on_blocked(self.origin.boot, self.job, 0, blocked_ms)

    def _write(self, interpreter: Interpreter) -> None:
        self._append(encode_command(BeginLarge(self.origin.node)))
        time_ms, wall_ms = self._node.leader_log.last_time_ms(), self._context.host_state.wall_clock.now_ms()
        self._wait_applied(self.last_index)
        staged = self._views.open(now_ms=time_ms)
        staged.long_run, staged.interpreter, staged.wall_ms = self._run, interpreter, wall_ms
        staged.on_use, staged.on_listing = self._reserve, self._reserve_listing
        batch = Batch(staged)
        batch.add(self.job)
        if staged.invalidations is not None:
            staged.invalidations.remove_covered(staged.spend)
        self.phase, parts = Phase.STAGING, 0
        if (refusal := refusal_of(staged, self._node.machine.inner.store)) is not None:
            self.failure = refusal
            self._node.wake()
            return
        for part in parts_of(batch, self.origin.boot):
            self._append_part(part)
            parts += 1
        self._append(encode_command(DecideLarge(parts, staged.purpose, self.origin.seen_index)))
        self.phase, self._reservations.decided = Phase.DECIDING, staged.changes

    def _reserve(self, name: str) -> None:
        reservations = self._reservations
        reservations.names[name] = None
        if reservations.changed_at and name in reservations.changed_at:
            self._wait_applied(min(reservations.changed_at[name], self._node.leader_log.last_index()))
        for tag in reservations.tag_names(name):
            self._reserve(tag)

    def _reserve_listing(self, listing: Listing) -> None:
        # The writes of other clients are matched against this pattern, which must not fail them.
        check_pattern(listing.pattern)
        listings = self._reservations.listings
        if listing not in listings and len(listings) <= LISTINGS_MAX:
            listings.add(listing)
            self._wait_applied(self._node.leader_log.last_index())

    def _append_part(self, part: StagePart) -> None:
        data = encode_command(part)
        if len(data) <= PART_BYTES_MAX:
            self._append(data)
            return
        for piece in in_pieces(f"part {self.last_index}", part):
            self._append(encode_command(piece))

    def _append(self, data: bytes) -> None:
        """Appends an entry once the previous one is applied, so other commands wait behind one part at most."""
        self._wait_applied(self.last_index)
        while self._node.term == self._term:
            try:
                self.last_index = self._node.leader_log.append(data, self.origin.node)
            except ProposalRefused:
                self._wait_turn()
            else:
                self._node.wake()
                return
        raise Abandoned

    def _wait_applied(self, index: int) -> None:
        while self._node.applied_index() < index or self.failure is not None:
            self._wait_turn()

    def _wait_turn(self) -> None:
        self._turn = asyncio.get_running_loop().create_future()
        self._run.pause(self._turn)
