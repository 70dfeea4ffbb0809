"""Tests that a node handles a process stall before it processes any message (docs/design.md)."""

from typing import Any

from mufakat_server.raft.core.messages import AppendEntriesReply
from mufakat_server.raft.core.types import Role
from tests.helpers import eventually


async def test_core_is_notified_of_a_stall_before_it_gets_buffered_messages(group, leader, follower, monkeypatch):
    """Acknowledgements in the sockets of a frozen leader may be as old as the freeze (cowsql#99)."""
    core = leader.core
    await eventually(lambda: core.log.commit_index == core.log.last_index)
    receive, stalls = core.receive, []

    def received(*arguments: Any) -> None:
        stalls.append(leader.stalls)
        receive(*arguments)

    monkeypatch.setattr(core, "receive", received)
    group.ahead_ms[leader.id] += 300
    last = core.log.last_index
    leader.receive(AppendEntriesReply(follower.id, leader.id, core.state.term, core.last_sequence, True, last))
    await eventually(lambda: stalls)

    assert stalls[0] == 1
    assert core.state.role is not Role.LEADER


async def test_short_delay_is_not_a_stall(group, leader):
    """Up to half an election timeout is tolerated, so that a busy host causes no needless leader change."""
    before = leader.stalls

    group.ahead_ms[leader.id] += 60
    await leader.propose(b"x")

    assert leader.stalls == before
    assert leader.core.state.role is Role.LEADER
