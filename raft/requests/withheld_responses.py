"""Delays the response to a write until no node can serve the old value from its cache.

A read lease lets a node serve cached values for a limited time. So the response to a write is *withheld* until no
node can serve the old value, and then it is *released*. The service (the cache) knows which nodes may have cached
that value. The Raft core knows how far each node has applied the log, and when its lease expires. On the leader,
`Publisher` combines these facts. It then *publishes*: it tells the followers which responses they may send.
"""

from asyncio import Future, get_running_loop
from collections.abc import Callable
from functools import partial

from ..core import leases
from ..core.raft import RaftCore
from ..core.types import Index, Role
from ..hooks import IsDone, Withheld


class Publisher:
    """Tells the Raft core which responses are released. The node calls it before and after applying entries."""

    def __init__(self, core: RaftCore) -> None:
        self._core = core
        self._is_done: IsDone = partial(leases.is_done, core)
        #: The index of this leader's first entry in its term, or 0 if this node is not the leader.
        self._led_from = 0
        #: All responses up to this index are released (0: unknown). Only a later entry needs a new publication.
        self._settled_index: Index = 0

    def before_apply(self, withheld: Withheld) -> None:
        """Starts or ends the tracking if this node has gained or lost leadership since the last call."""
        leads_from = self._core.term_start_index if self._core.state.role is Role.LEADER else 0
        if leads_from == self._led_from:
            return
        self._led_from, self._settled_index = leads_from, 0
        if leads_from:
            withheld.begin()
        else:
            withheld.end()

    def after_apply(self, withheld: Withheld) -> None:
        """Leader only: publishes the released responses. Runs even without new entries, because leases expire."""
        applied_index = self._core.applied_index
        if not self._led_from or applied_index == self._settled_index:
            return
        pending = withheld.waiting(self._is_done)
        if leases.is_open(self._core):
            self._core.publish_release(applied_index, pending)
            self._settled_index = 0 if pending else applied_index


class ReleaseWaits:
    """Lets a response without a log entry of its own, such as a list of keys, wait for the release of an index.

    `hurry` asks the leader to announce the release of its current entries at once, instead of with a heartbeat.
    """

    def __init__(self, core: RaftCore, hurry: Callable[[], None]) -> None:
        self._core = core
        self._hurry = hurry
        self._hurried_index: Index = 0
        self.waiting: dict[Future[None], Index] = {}

    @property
    def index(self) -> Index:
        return min(self._core.applied_index, self._core.leases.released_index)

    async def wait(self, index: Index) -> None:
        if index <= self.index:
            return
        if index > self._hurried_index:
            self._hurried_index = self._core.applied_index
            self._hurry()
        future = get_running_loop().create_future()
        self.waiting[future] = index
        try:
            await future
        finally:
            del self.waiting[future]

    def settle(self) -> None:
        released_index = self.index
        for future, index in self.waiting.items():
            if index <= released_index and not future.done():
                future.set_result(None)
