"""Runs "moves" on the leader. A move is a background job that transfers messages from one queue to another.

A move advances in steps, and each step transfers a few messages through the Raft log. The progress is replicated, so
a new leader continues where the old leader stopped.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.replica import Replica

from ...replica import features_of, store_of
from ...replicated.machine import QueueMachine
from ...replicated.moves.apply import is_blocked
from ...replicated.moves.commands import MoveOn, Step
from ...replicated.moves.old import shortened
from ...replicated.moves.state import MoveRecord

#: Maximum number of messages that one log entry moves. Moving one takes 20 us, or 100 us in a FIFO message group.
COUNT_MAX = 250
#: Target interval between the steps of a rate-limited move. A step moves at least one message.
STEP_S = 0.1
#: While a move is running, the leader looks this often for new or unblocked moves.
POLL_S = 0.5


async def carry_out_moves(context: NodeContext, node: Replica[QueueMachine]) -> None:
    """Proposes steps while this node is the leader. Runs until the node stops."""
    pace = RateLimiter()
    clock = asyncio.get_running_loop().time

    def has_moves() -> bool:
        return node.leads and any(features_of(node).moves.running())

    while True:
        if not has_moves():
            await node.wait_until(has_moves)
        store, moves = store_of(node), features_of(node).moves
        running = [each for each in moves.running() if not is_blocked(store, each)] if node.leads else []
        steps = tuple(shortened(store, moves, each) for each in pace.steps(running, clock()))
        if steps:
            with suppress(RaftError):
                await propose(node, MoveOn(steps))
                continue
        # Sleep until the next step is due. If `steps` is not empty, the proposal failed, so pause before the retry.
        await asyncio.sleep(POLL_S if steps else min(pace.next_s - clock(), POLL_S))


class RateLimiter:
    """Tracks when each move may take its next step, in event loop time."""

    def __init__(self) -> None:
        self._next_s: dict[int, float] = {}

    @property
    def next_s(self) -> float:
        return min(self._next_s.values(), default=float("inf"))

    def steps(self, running: Sequence[MoveRecord], now_s: float) -> tuple[Step, ...]:
        """Returns a step for each running move that is due. Together, the steps move at most `COUNT_MAX` messages."""
        self._next_s = {each.id: self._next_s.get(each.id, now_s) for each in running}
        due = [each for each in running if self._next_s[each.id] <= now_s][:COUNT_MAX]
        steps = []
        for each in due:
            count, per_second = COUNT_MAX // len(due), each.said.per_second
            if per_second:
                count = min(count, max(1, int(per_second * STEP_S)))
                self._next_s[each.id] = now_s + count / per_second
            steps.append(Step(each.id, each.moved, count))
        return tuple(steps)
