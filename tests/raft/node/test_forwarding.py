"""Tests how a node tracks pending commands and reads: matching replies to forwarded commands, and accounting."""

import asyncio
from random import Random
from typing import Any
from unittest.mock import patch

import pytest

from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.core.messages import AppendEntries
from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.ready import ReadState
from mufakat_server.raft.core.types import Configuration, Entry, EntryKind
from mufakat_server.raft.errors import NoLeader, OutcomeUnknown
from mufakat_server.raft.hooks import UNTIMED, ServiceHooks
from mufakat_server.raft.messaging.peer_messages import REFUSED_NOT_LEADING, REFUSED_OVERLOADED, Forward, ForwardReply
from mufakat_server.raft.node.driver import Driver
from mufakat_server.raft.requests.proposals import PROPOSAL_OVERHEAD_BYTES, Proposal, Proposals
from mufakat_server.raft.requests.read_index import ASK_AGAIN_MS, ReadIndexClient
from tests.raft.core.replica import Replica, holding, win
from tests.raft.node.forwarding_follower import Follower
from tests.raft.node.group import ListMachine


async def test_forward_reply_from_before_a_restart_or_from_another_node_is_ignored():
    """Otherwise a client would get the result of another client's command, or its command would run twice."""
    before, _ = Follower().forward(b"before the restart")
    life = Follower("x")
    mine, future = life.forward(b"mine")

    life.proposals.on_forward_reply(ForwardReply("x", "f", before.batch, 5, 77), 70)
    life.proposals.on_forward_reply(ForwardReply("old", "f", mine.batch, 5, 77), 70)
    life.proposals.on_forward_reply(ForwardReply("old", "f", mine.batch, 4, 0, REFUSED_NOT_LEADING), 70)
    life.proposals.feed(2)
    life.proposals.on_applied([(77, 5, "another command's result")])

    assert (future.done(), life.sent) == (False, [mine])
    life.proposals.on_forward_reply(ForwardReply("x", "f", mine.batch, 5, 78), 77)
    life.proposals.on_applied([(78, 5, "mine")])
    assert future.result() == "mine"


async def test_command_that_was_certainly_not_sent_is_retried():
    life = Follower()
    life.is_reachable = False
    life.forward(b"mine")
    life.is_reachable = True

    life.proposals.feed(2)

    assert [(b"mine",)] * 2 == [message.commands for message in life.sent]


class Waiting(Driver):
    """A follower with clients that wait for writes of other clients. Sent messages are collected in `sent`."""

    def __init__(self, waiting: int) -> None:
        self.now_ms = 1_000
        core = RaftCore(CoreConfig(id="f"), Configuration(voters=("f", "x", "y")), random=Random(1), now_ms=1_000)
        self.sent: list[Any] = []
        super().__init__(core, ListMachine(), UNTIMED, lambda: self.now_ms)
        self.service = ServiceHooks(count_waiting=lambda: waiting)

    def grow(self, after_ms: int) -> bool:
        """Delivers one entry. Returns True if the node then requests a commit notice from its leader."""
        self.now_ms += after_ms
        index = self.core.log.last_index
        entry = Entry(index + 1, 5, 0, EntryKind.COMMAND, b"x")
        message = AppendEntries("x", "f", 5, index + 1, index, 5 if index else 0, 0, (entry,))
        self.sent.clear()
        self.turn(self.now_ms, [message], [])
        return any(isinstance(each, Forward) and not each.commands for each in self.sent)

    def send(self, message: Any) -> bool:
        self.sent.append(message)
        return True

    def write(self, persist: Any, messages: Any) -> None: ...

    def wake(self) -> None: ...

    def feed_completions(self, now_ms: int) -> None: ...

    def why_loading(self) -> None: ...

    def maybe_take_snapshot(self) -> None: ...

    def why_no_leader(self) -> NoLeader:
        return NoLeader()


def test_node_with_waiting_clients_requests_a_commit_notice_only_after_a_pause():
    """Under load each append carries the commit index, so requesting a notice would double the messages."""
    assert [Waiting(1).grow(after_ms=5), Waiting(0).grow(after_ms=5)] == [True, False]

    busy = Waiting(1)
    assert [busy.grow(after_ms) for after_ms in (5, 1, 1, 4, 5)] == [True, False, False, False, True]


async def test_empty_forward_triggers_a_commit_notice_and_no_forward_reply():
    leader = Follower("x")
    asked: list[str] = []
    leader.proposals._core.hurry_commit = asked.append

    leader.proposals.on_forward(Forward("b", "f", 0, ()), 1)

    assert (asked, leader.sent) == (["b"], [])


async def test_forwarded_commands_are_counted_individually():
    """A limit on batches would be useless, because one batch can carry a thousand commands."""
    life = Follower("x")
    loop = asyncio.get_running_loop()
    for _ in range(3):
        life.proposals.add(Proposal(b"12345", loop.create_future(), 1_000, 1_800))

    life.proposals.feed(1)

    assert 1 == len(life.sent)
    assert 3 == len(life.proposals)
    assert 3 * (5 + PROPOSAL_OVERHEAD_BYTES) == life.proposals.memory_bytes


async def test_every_finished_command_is_removed_from_the_count():
    """Cases: applied, rejected, expired, cancelled by the caller, lost with the leader, and failed at shutdown."""
    life = Follower("x")
    proposals = life.proposals

    answered, future = life.forward(b"answered")
    proposals.on_forward_reply(ForwardReply("x", "f", answered.batch, 5, 1), 0)
    proposals.on_applied([(1, 5, "result")])
    assert ("result", 0) == (future.result(), len(proposals))

    refused, _ = life.forward(b"refused")
    proposals.on_forward_reply(ForwardReply("x", "f", refused.batch, 5, 0, REFUSED_OVERLOADED), 0)
    assert 0 == len(proposals)

    for ended in ("expired", "cancelled"):
        appended, future = life.forward(ended.encode())
        proposals.on_forward_reply(ForwardReply("x", "f", appended.batch, 5, 2), 1)
        if ended == "cancelled":
            future.cancel()
        assert 1 == len(proposals)
        proposals.expire(1_800 if ended == "expired" else 1, NoLeader)
        assert 0 == len(proposals)

    given_up = asyncio.get_running_loop().create_future()
    proposals.add(Proposal(b"given up", given_up, 1_000, 1_800))
    given_up.cancel()
    proposals.feed(2)
    assert 0 == len(proposals)

    life.forward(b"lost")
    proposals.on_leader_lost("x")
    assert 0 == len(proposals)

    life.forward(b"at the end")
    proposals.fail_all(NoLeader())
    assert (0, 0) == (len(proposals), proposals.memory_bytes)


async def test_idle_node_keeps_no_reference_to_completed_commands():
    """The last turn of a burst completes all commands, and no later turn has a deadline that would clean up."""
    node = Waiting(0)
    node.core.state.become_follower(5, "x")
    futures = [asyncio.get_running_loop().create_future() for _ in range(3)]
    for future in futures:
        node.proposals.add(Proposal(b"large", future, 5_000, 5_000))
    node.turn(1_001, [], [])
    (sent,) = [message for message in node.sent if isinstance(message, Forward)]
    entries = tuple(Entry(index, 5, 0, EntryKind.COMMAND, b"large") for index in (1, 2, 3))
    node.turn(1_002, [ForwardReply("x", "f", sent.batch, 5, 1)], [])
    node.turn(1_003, [AppendEntries("x", "f", 5, 1, 0, 0, 3, entries)], [])

    assert [True] * 3 == [future.done() for future in futures]
    assert not node.proposals.appended.by_deadline


async def test_result_of_a_cancelled_command_is_passed_to_its_undelivered_callback():
    """This holds only if the command already has a log position and is applied before its deadline."""
    life, unheard = Follower(), []
    for number, ended in enumerate(("applied", "expired", "never placed")):
        future = asyncio.get_running_loop().create_future()
        life.proposals.add(Proposal(ended.encode(), future, 1_000, 1_800, unheard.append))
        if ended != "never placed":
            life.proposals.feed(1)
            life.proposals.on_forward_reply(ForwardReply("x", "f", life.sent[-1].batch, 5, 2 + number), 1)
        future.cancel()
        life.proposals.expire(1_799, NoLeader)
        if ended == "applied":
            life.proposals.on_applied([(2, 5, ended)])

    life.proposals.feed(1_799)
    life.proposals.expire(1_800, NoLeader)
    life.proposals.on_applied([(3, 5, "too late")])

    assert ["applied"] == unheard
    assert (0, 0) == (len(life.proposals), life.proposals.memory_bytes)
    assert [b"applied", b"expired"] == [command for message in life.sent for command in message.commands]


async def test_undelivered_callback_runs_if_the_task_is_cancelled_as_the_result_arrives(leader):
    """The result is set, but the task is cancelled before it resumes."""
    unheard: list[Any] = []
    asking = asyncio.create_task(leader.propose(b"incr", on_undelivered=unheard.append))
    settle = leader.proposals._settle

    def settle_and_cancel(answered: Any) -> None:
        settle(answered)
        asking.cancel()

    with patch.object(leader.proposals, "_settle", settle_and_cancel), pytest.raises(asyncio.CancelledError):
        await asking

    assert 1 == len(unheard)


async def test_stopping_node_waits_for_the_results_of_pending_commands(follower):
    """Otherwise a restart could lose the response that delivers a queue message to its consumer."""
    proposed = [asyncio.create_task(follower.propose(b"%d" % number)) for number in range(20)]
    await asyncio.sleep(0)

    await follower.stop()

    answers = await asyncio.gather(*proposed)
    assert len(answers) == 20


async def test_reproposed_command_expires_at_its_own_deadline():
    """The old command gets a log position after a newer command, so log order and deadline order differ."""
    life = Follower()
    loop = asyncio.get_running_loop()
    old, young = loop.create_future(), loop.create_future()
    life.proposals.appended.add(8, 5, [Proposal(b"young", young, 1_000, 2_800)])
    life.proposals.appended.add(9, 5, [Proposal(b"old", old, 1_000, 1_800)])

    life.proposals.appended.expire(1_800)

    assert isinstance(old.exception(), OutcomeUnknown)
    assert not young.done()


async def test_forwarded_command_survives_a_pre_vote_but_not_a_new_term():
    node = Waiting(0)
    node.grow(after_ms=1)
    first, second = futures = [asyncio.get_running_loop().create_future() for _ in range(2)]
    for future in futures:
        node.proposals.add(Proposal(b"x", future, 5_000, 5_000))
        node.turn(1_002, [], [])
    batch = next(message.batch for message in node.sent if isinstance(message, Forward))
    node.turn(2_000, [], [])
    assert not node.core.state.leader

    entries = (Entry(2, 5, 0, EntryKind.COMMAND, b"x"),)
    node.turn(2_001, [ForwardReply("x", "f", batch, 5, 2), AppendEntries("x", "f", 5, 2, 1, 5, 2, entries)], [])
    assert (None, False) == (first.exception(), second.done())

    node.turn(2_400, [AppendEntries("y", "f", 6, 1, 2, 5, 2, ())], [])
    assert isinstance(second.exception(), OutcomeUnknown)


def forwarded(node):
    return [(each.to, *each.commands) for each in node.sent if isinstance(each, Forward) and each.commands]


def propose(node, command, now_ms):
    future = asyncio.get_running_loop().create_future()
    node.proposals.add(Proposal(command, future, 5_000, 5_000))
    node.turn(now_ms, [], [])
    return future


def rejection(node):
    batch = [each.batch for each in node.sent if isinstance(each, Forward)][-1]
    return ForwardReply("x", "f", batch, 5, 0, REFUSED_NOT_LEADING)


@pytest.mark.parametrize("end", ["rejection", "lost connection", "silence"])
async def test_follower_waits_briefly_for_the_reply_of_a_leader_that_has_just_handed_over(end):
    node = Waiting(0)
    node.grow(after_ms=1)
    first = propose(node, b"first", 1_002)
    node.turn(1_003, [AppendEntries("y", "f", 6, 1, 1, 5, 1, ())], [])
    propose(node, b"second", 1_004)
    assert (first.done(), forwarded(node)) == (False, [("x", b"first")])

    if end == "rejection":
        node.turn(1_005, [rejection(node)], [])
        assert forwarded(node)[1:] == [("y", b"first", b"second")]
    else:
        node.turn(1_005, [], ["x"]) if end == "lost connection" else node.turn(1_310, [], [])
        assert isinstance(first.exception(), OutcomeUnknown)
        assert forwarded(node)[1:] == [("y", b"second")]


async def test_rejected_command_returns_to_the_same_leader_only_after_a_heartbeat_interval():
    node = Waiting(0)
    node.grow(after_ms=1)
    propose(node, b"first", 1_002)
    node.turn(1_003, [rejection(node)], [])
    propose(node, b"second", 1_040)
    assert forwarded(node) == [("x", b"first")]

    node.turn(1_060, [], [])

    assert forwarded(node)[1:] == [("x", b"first", b"second")]


async def test_deadline_keeps_only_its_own_forwarded_command_and_only_until_a_later_batch_is_answered():
    node, life = Waiting(0), Follower()
    node.deadlines.limit_ms, node.deadlines.progress_ms = 30_000, 2_500
    patient, plain = (asyncio.get_running_loop().create_future() for _ in range(2))
    life.proposals.add(Proposal(b"x", patient, 2_500, 2_800, extension=node.deadlines.extension(11_000)))
    life.proposals.add(Proposal(b"y", plain, 2_500, 2_800))
    life.proposals.feed(1_000)

    life.proposals.expire(2_800, NoLeader)
    assert (False, OutcomeUnknown) == (patient.done(), type(plain.exception()))

    later, _ = life.forward(b"later")
    life.proposals.on_forward_reply(ForwardReply("x", "f", later.batch, 5, 1), 0)
    life.proposals.on_applied([(1, 5, "result")])
    life.proposals.expire(2_801, NoLeader)
    assert (OutcomeUnknown, 0) == (type(patient.exception()), len(life.proposals))


# Reads


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
async def test_retried_read_is_served_by_the_reply_to_either_request(order):
    """The first request may be lost or just slow. The second reply must leave no state behind."""
    core = holding(1).core
    reads = ReadIndexClient(lambda: 0, Random(1))
    future = asyncio.get_running_loop().create_future()
    reads.add(future, give_up_ms=10_000)
    contexts = []
    for now_ms in (0, ASK_AGAIN_MS + 1):
        reads.expire(now_ms, lambda: None)
        reads.ask(core, now_ms)
        contexts.append(reads._context)

    for foreign in (contexts[0] - 1, contexts[1] + 1):
        reads.on_read_state(ReadState(foreign, 1))
    reads.on_read_state(ReadState(contexts[order[0]], 7))
    reads.serve(6)
    assert not future.done() and contexts[0] != contexts[1]
    reads.serve(7)
    reads.on_read_state(ReadState(contexts[order[1]], 7))

    assert (True, 0, []) == (future.done(), len(reads), reads._known)


async def test_read_index_request_is_repeated_only_if_the_lost_peer_is_the_leader(group, leader, follower):
    """Regression: every failed connection to a stopped follower discarded the replies in flight."""
    (third,) = {*group.ids} - {leader.id, follower.id}
    now_ms = group.clock_ms()
    follower.reads.add(asyncio.get_running_loop().create_future(), give_up_ms=now_ms + 10_000)
    follower.reads.ask(follower.core, now_ms)

    follower._feed_lost_peers([third], now_ms)
    assert follower.reads._asked

    follower._feed_lost_peers([leader.id], now_ms)
    assert not follower.reads._asked


@pytest.mark.parametrize("opens", [True, False], ids=["opens", "steps down"])
def test_batches_wait_in_order_until_the_leader_opens_its_term(opens):
    leader, sent = Replica("a", Configuration(("a", "b", "c"))), []
    leader.core.opens_late = True
    win(leader)
    proposals = Proposals(leader.core, sent.append, pytest.fail, b"+".join)
    for batch in (1, 2):
        proposals.on_forward(Forward("b", "a", batch, (b"x",)), 0)
        proposals.feed_early(0)
    assert sent == []

    leader.core.open_term(b"first") if opens else leader.step_down()
    proposals.feed_early(0)

    assert [reply.refused or reply.index for reply in sent] == ([3, 4] if opens else [REFUSED_NOT_LEADING] * 2)


@pytest.mark.parametrize(
    ("ending", "leaders"), [("timeout", ["x"]), ("lost leader", ["x"]), ("new term", ["x"]), ("no commit", [])]
)
async def test_transport_learns_of_each_command_that_fails_without_a_reply(ending, leaders):
    follower = Follower()
    proposals, given_up = follower.proposals, follower.given_up
    sent, future = follower.forward(b"write")
    proposals.expire(1_799, NoLeader)
    assert given_up == []

    if ending == "lost leader":
        proposals.on_leader_lost("x")
    elif ending == "new term":
        proposals.on_term_changed(10)
        proposals.review_pause(10)
    elif ending == "no commit":
        proposals.on_forward_reply(ForwardReply("x", "f", sent.batch, 5, 2), 1)
    proposals.expire(1_800, NoLeader)

    assert (type(future.exception()), given_up) == (OutcomeUnknown, leaders)
