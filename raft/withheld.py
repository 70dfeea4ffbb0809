"""Answers that must wait although their entry is applied: what a service with leases asks of its driver.

In a group with read leases (`raft.core.leases`) an answer is given only when no node can serve any more what the
entry replaced. The service knows which nodes that may be; the core knows how far each has applied and when its
lease ends; the driver brings the two together and lets the leader publish the outcome.
"""

from collections.abc import Callable
from functools import partial
from typing import Protocol

from mufakat_server.raft.core import leases
from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.types import Index, NodeId, Role

IsDone = Callable[[NodeId, Index], bool]


class Withheld(Protocol):
    """The leader's account of who must be waited for. Hears of entries by `RaftNode.subscribe`."""

    def begin(self) -> None:
        """This node begins to lead: what earlier leaders waited for is covered by the wait after an election."""

    def end(self) -> None:
        """This node leads no more."""

    def waiting(self, is_done: IsDone) -> tuple[tuple[Index, ...], frozenset[NodeId]]:
        """The entries whose answers are held, and the nodes that they wait for. `is_done(node, index)` says whether
        a node has applied the entry at `index` or can serve nothing older any more."""


class Publisher:
    """What the driver does around its applies so that the service's account and the core's releases agree."""

    def __init__(self, core: RaftCore) -> None:
        self._core = core
        self._is_done: IsDone = partial(leases.is_done, core)
        #: First index of the leadership that an account is kept for; 0 where none is.
        self._led_from = 0
        #: Everything up to here is published as released, and no node is waited for.
        self._settled_index: Index = 0

    def before_apply(self, withheld: Withheld) -> None:
        """A leadership that began or ended since the last apply begins or ends the account."""
        leads_from = self._core.term_start_index if self._core.state.role is Role.LEADER else 0
        if leads_from == self._led_from:
            return
        self._led_from, self._settled_index = leads_from, 0
        if leads_from:
            withheld.begin()
        else:
            withheld.end()

    def after_apply(self, withheld: Withheld) -> None:
        """Leader: publish what is released by now. Leases also end by time, so this is called in every turn."""
        applied_index = self._core.applied_index
        if not self._led_from or applied_index == self._settled_index:
            return
        held, wants = withheld.waiting(self._is_done)
        if leases.is_open(self._core):
            self._core.publish_release((applied_index, held), wants)
            self._settled_index = 0 if held or wants else applied_index
