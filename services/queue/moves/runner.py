"""The leader's part of moves: it says in the log that they go on, as fast as was asked for.

The rule: nothing that counts is remembered here. How far a move has come stands in the replicated state. So a new
leader goes on from there, and what two leaders say of one step counts once.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.node import RaftNode
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.queue.local.consuming import store_of
from mufakat_server.services.queue.moves.commands import MoveOn, Step
from mufakat_server.services.queue.moves.state import Moving
from mufakat_server.services.replicated.envelope import propose

#: Messages that one entry moves. Each takes 20 us, and 100 us where it is in a group.
COUNT_MAX = 250
#: A move that has a rate takes as many messages at one time as come in so long, one at least.
STEP_S = 0.1
#: How often the leader looks for moves, and others whether they lead by now.
LOOK_S = 0.5


async def carry_out_moves(context: NodeContext, node: RaftNode) -> None:
    """Runs as long as the node does."""
    pace = Pace()
    clock = asyncio.get_running_loop().time
    while True:
        running = [*store_of(node).moves.running()] if node.leads else []
        steps = pace.steps(running, clock())
        if steps:
            with suppress(RaftError):
                await propose(node, MoveOn(steps))
                continue
        # What is due still could not be proposed just now.
        await asyncio.sleep(LOOK_S if steps else min(pace.next_s - clock(), LOOK_S))


class Pace:
    """When each move goes on, by the clock of the event loop."""

    def __init__(self) -> None:
        self._next_s: dict[int, float] = {}

    @property
    def next_s(self) -> float:
        """When the first of them does."""
        return min(self._next_s.values(), default=float("inf"))

    def steps(self, running: Sequence[Moving], now_s: float) -> tuple[Step, ...]:
        """What comes now, of those that run."""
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
