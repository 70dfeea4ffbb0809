"""Tests that one turn of the driver does limited work when many items expire or are invalidated at once.

The tests use real single-voter replicas with the real listeners of a node, an instant disk and a manual clock. They
count the items removed in each turn, and the work that the turn itself reports.
"""

from collections.abc import Iterator
from random import Random

import pytest

from mufakat_server.common.settings.config import Settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration
from mufakat_server.raft.errors import NoLeader, RaftError
from mufakat_server.raft.hooks import UNTIMED, ServiceHooks
from mufakat_server.raft.messaging.peer_messages import PeerMessage
from mufakat_server.raft.node.driver import TURN_WORK_MAX, Driver
from mufakat_server.services.base.replicated.command import Command
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.machine import ReplicatedMachine, ServiceMachine
from mufakat_server.services.cache.local.change_feed import Changes
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.local.invalidations import Invalidations
from mufakat_server.services.cache.replicated.commands import Invalidate, Put, PutMany
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.queue.replicated.model.commands import EnqueueBatch

COUNT = 15_000
#: The work that the last entry of a turn may add: a sweep of a few thousand items, plus the command itself.
ENTRY_WORK_MAX = 5_000


class Alone(Driver):
    """A replica that is the only voter of its group."""

    def __init__(self, machine: type[ServiceMachine]) -> None:
        self.clock_ms = 0
        core = RaftCore(CoreConfig(id="a"), Configuration(("a",)), random=Random(1), now_ms=0)
        super().__init__(core, ReplicatedMachine(machine), UNTIMED, lambda: self.clock_ms)
        self.service = ServiceHooks(count_waiting=lambda: 0)
        self._durable: list[Persist] = []
        self._wants_turn = False
        self.closed = None

    def send(self, message: PeerMessage) -> bool:
        return False

    def write(self, persist: Persist | None, messages: tuple[PeerMessage, ...]) -> None:
        if persist is not None:
            self._durable.append(persist)
            self.wake()

    def wake(self) -> None:
        self._wants_turn = True

    def feed_completions(self, now_ms: int) -> None:
        durable, self._durable = self._durable, []
        for persist in durable:
            self.core.persisted(persist, now_ms)

    def why_loading(self) -> None: ...

    def maybe_take_snapshot(self) -> None: ...

    def why_no_leader(self) -> RaftError:
        return NoLeader("none")

    # The node interface that the cache components use

    def now_ms(self) -> int:
        return self.clock_ms

    def cluster_time_ms(self) -> int:
        return self.applier.estimated_time_ms()

    def may_serve_locally(self) -> bool:
        return False

    def removal_unknown_ms(self) -> int:
        return 2_000

    def applied_index(self) -> int:
        return self.applier.applied_index

    # Test helpers

    @property
    def left(self) -> int:
        """The number of messages or cache lines in the state machine."""
        inner = self.machine.inner
        return len(inner.store.messages) if isinstance(inner, QueueMachine) else inner.store.statistics().lines

    def turns(self) -> Iterator[int]:
        """Runs turns until the replica is idle. Yields the number of items that each turn removed."""
        self._wants_turn = True
        while self._wants_turn:
            self._wants_turn = False
            before = self.left
            self.turn(self.clock_ms, (), ())
            assert self.applier.turn_work < TURN_WORK_MAX + ENTRY_WORK_MAX
            yield before - self.left

    def pass_time(self, milliseconds: int) -> list[int]:
        """Advances the time and runs turns until the replica is idle."""
        self.clock_ms += milliseconds
        return list(self.turns())

    def propose(self, *commands: Command) -> None:
        self.core.propose([encode_command(command) for command in commands], self.clock_ms)


def alone(machine: type[ServiceMachine]) -> Driver:
    replica = Alone(machine)
    replica.pass_time(1_000)
    assert replica.core.status().leader == "a"
    return replica


@pytest.fixture
def cache() -> Alone:
    """Returns a cache replica with all the listeners that a node attaches."""
    replica, metrics = alone(CacheMachine), Metrics()
    Coherence(replica, metrics)
    withheld = Invalidations(replica, metrics.cache_invalidation_wait_seconds.labels())
    replica.service = ServiceHooks(count_waiting=lambda: 0, withheld=withheld)
    Changes(replica, metrics.cache_watch_gaps_total.labels(), Settings())
    return replica


@pytest.mark.long
def test_messages_that_expire_together_are_removed_over_several_turns():
    queue = alone(QueueMachine)
    for _ in range(0, COUNT, 1_000):
        queue.propose(EnqueueBatch((("q", b"1", 0, 0, 60_000),) * 1_000))
        queue.pass_time(0)

    ended = queue.pass_time(60_000) + queue.pass_time(2_000)

    assert sum(ended) == COUNT
    assert max(ended) <= ENTRY_WORK_MAX


@pytest.mark.long
def test_large_tag_is_swept_over_several_turns_during_a_batch_of_writes(cache):
    """Regression: each write sweeps some cache lines, and the whole batch used to run in one turn."""
    for start in range(0, COUNT, 1_000):
        cache.propose(PutMany(tuple((f"k{start + each}", b"1", None, None, ("t",)) for each in range(1_000)), "a"))
        cache.pass_time(0)
    assert cache.left == COUNT

    cache.propose(Invalidate("t"), *(Put(f"x{number}", b"1", "a") for number in range(2_000)))
    swept = list(cache.turns())

    assert cache.left == 2_000
    assert max(swept) <= ENTRY_WORK_MAX


def test_batch_that_spans_several_turns_is_applied_in_order(cache):
    """The core's applied index must be correct after each turn, because reads wait for it."""
    applied_before = cache.applied_index()
    cache.propose(*(Put("k", b"%d" % number, "a") for number in range(2_000)))

    applied = []
    for _ in cache.turns():
        applied.append(cache.applied_index() - applied_before)
        assert cache.core.applied_index == cache.applied_index()

    assert len(set(applied)) > 2
    assert applied == sorted(applied)
    assert (applied[-1], cache.machine.inner.store.line("k").value) == (2_000, b"1999")
