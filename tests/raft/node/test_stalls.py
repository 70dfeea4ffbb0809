"""Tests that a node handles a process stall before it processes any message (docs/internals/design.md)."""

from typing import Any

import pytest

from mufakat_server.raft.core.messages import AppendEntriesReply
from mufakat_server.raft.core.types import Role
from mufakat_server.raft.messaging.peer_messages import ADD, MemberChange
from tests.helpers import eventually


async def test_core_is_notified_of_a_stall_before_it_gets_buffered_messages(group, leader, follower, monkeypatch):
    """Otherwise a forwarded command would get a cluster time that includes the stall."""
    core = leader.core
    await eventually(lambda: core.log.commit_index == core.log.last_index)
    receive, stalls = core.receive, []

    def received(*arguments: Any) -> None:
        stalls.append(leader.stalls)
        receive(*arguments)

    monkeypatch.setattr(core, "receive", received)
    group.ahead_ms[leader.id] += 3_000
    last = core.log.last_index
    leader.receive(AppendEntriesReply(follower.id, leader.id, core.state.term, core.last_sequence, True, last))
    await eventually(lambda: stalls)

    assert stalls[0] == 1
    assert core.state.role is Role.LEADER


async def test_entry_that_is_appended_before_the_next_turn_does_not_count_the_stall(group, leader):
    await leader.propose(b"x")
    before_ms = leader.core.log.last_time_ms

    group.ahead_ms[leader.id] += 60_000
    # The change is appended before this call first waits.
    await leader.membership.change_here(MemberChange(ADD, "d", "d:1"))
    await leader.propose(b"y")

    assert leader.core.log.last_time_ms - before_ms < 10_000


async def test_short_delay_is_not_a_stall(group, leader):
    before = leader.stalls

    group.ahead_ms[leader.id] += 60
    await leader.propose(b"x")

    assert leader.stalls == before


async def test_full_disk_after_a_stall_does_not_postpone_the_next_election(group, leader):
    stalls = leader.stalls

    group.ahead_ms[leader.id] += 60_000
    leader.disk_full(True)
    await eventually(lambda: leader.stalls > stalls)

    assert leader.core.election.deadline_ms - leader.now_ms() <= leader.core.timeouts.max_ms


@pytest.mark.parametrize("stall_ms", [0, 3_000])
async def test_follower_acknowledges_a_write_without_a_turn_unless_it_stalled(
    group, leader, follower, monkeypatch, stall_ms
):
    """Otherwise the core would take the stall for a slow disk."""
    log, completions = follower.core.log, []
    await eventually(lambda: log.durable_index == leader.core.log.last_index)
    monkeypatch.setattr(follower.disk, "submit", lambda persist, on_durable: completions.append(on_durable))
    await leader.propose(b"x")
    await eventually(lambda: completions and not follower._scheduled)
    monkeypatch.setattr(follower, "now_ms", lambda: follower._alarm.due_ms + stall_ms)

    completions[0]()
    monkeypatch.undo()

    assert (follower._scheduled, log.durable_index < log.last_index) == (bool(stall_ms),) * 2
    await eventually(lambda: leader.is_known_to_hold(follower.id, log.last_index))
