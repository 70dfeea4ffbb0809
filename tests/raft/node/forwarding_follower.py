"""A follower that forwards proposals to a stub of its leader."""

import asyncio
from random import Random
from typing import Any

from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.types import Configuration
from mufakat_server.raft.messaging.peer_messages import Forward
from mufakat_server.raft.requests.proposals import Proposal, Proposals


class Follower:
    """The `Proposals` of node `f`, which follows `leader` in term 5. A new instance simulates a restart."""

    def __init__(self, leader: str = "x") -> None:
        core = RaftCore(CoreConfig(id="f"), Configuration(voters=("f", "old", "x")), random=Random(1), now_ms=0)
        core.state.become_follower(5, leader)
        self.sent: list[Any] = []
        self.given_up: list[str] = []
        self.is_reachable = True
        self.proposals = Proposals(
            core, lambda message: (self.sent.append(message), self.is_reachable)[1], self.given_up.append, b"+".join
        )

    def forward(self, command: bytes) -> tuple[Forward, asyncio.Future]:
        future = asyncio.get_running_loop().create_future()
        self.proposals.add(Proposal(command, future, 1_000, 1_800))
        self.proposals.feed(1)
        return self.sent[-1], future
