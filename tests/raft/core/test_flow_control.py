"""Tests replication flow control, modelled on etcd: pipelining limits, lost messages and commit notifications."""

from random import Random

import pytest

from mufakat_server.raft.core.messages import AppendEntries, InstallSnapshot, ReadIndex, ReadIndexReply
from mufakat_server.raft.core.progress import NOTIFY_MS
from mufakat_server.raft.core.types import NO_NODE
from tests.raft.core.replica import (
    Replica,
    acknowledge,
    acknowledge_all,
    append,
    heartbeat,
    leader_of,
    refuse,
    settled_leader,
)

# Pipelining


@pytest.mark.parametrize(
    ("limit", "sizes"), [({"append_entries_max": 3}, [3, 1]), ({"append_bytes_max": 10}, [1, 2, 1])], ids=str
)
def test_append_respects_its_limits_but_has_at_least_one_entry(limit, sizes) -> None:
    leader = settled_leader(**limit)

    leader.propose(b"x" * 30, b"x" * 5, b"x" * 5, b"x" * 5)

    assert [len(request.entries) for request in leader.sent(AppendEntries, "b")] == sizes


def test_byte_window_is_exceeded_by_at_most_one_message() -> None:
    """Known bug 36: the leader checks the limit before each message, and each message has a size limit."""
    leader = settled_leader(inflight_bytes_max=100, append_bytes_max=60)

    for _ in range(10):
        leader.propose(b"x" * 40)

    sent = sum(len(e.data) for request in leader.sent(AppendEntries, "b") for e in request.entries)
    assert 100 <= sent <= 160


def test_messages_do_not_multiply_under_a_steady_load() -> None:
    """A reply to a check for lost messages must not trigger another check. With one proposal every 4 ms and a
    latency of 3 ms, the message rate must stay constant."""
    leader = settled_leader()
    followers = {peer: Replica(peer) for peer in "bc"}
    for follower in followers.values():
        follower.receive(append("a", leader.term, new=[leader.core.log.entry(1)], to=follower.id)).sent()
    on_the_way: list[tuple[int, AppendEntries]] = []
    sent_per_window = [0] * 5

    for half_ms in range(2_000):
        arrived = [message for due, message in on_the_way if due <= half_ms]
        on_the_way = [(due, message) for due, message in on_the_way if due > half_ms]
        for message in arrived:
            (leader if message.to == "a" else followers[message.to]).receive(message)
        if half_ms % 8 == 0:
            leader.propose(b"x")
        leader.pass_ms(half_ms % 2)
        for message in leader.sent() + followers["b"].sent() + followers["c"].sent():
            on_the_way.append((half_ms + 6, message))
            sent_per_window[half_ms // 400] += isinstance(message, AppendEntries)

    assert sent_per_window[-1] <= sent_per_window[1] * 1.2, sent_per_window


# Lost messages


def test_a_lost_probe_is_sent_again_when_a_heartbeat_is_answered() -> None:
    """See etcd's heartbeat_resp_recovers_from_probing."""
    leader = leader_of()
    leader.sent()

    (beat,) = heartbeat(leader, "b")
    leader.receive(acknowledge(beat))

    question = leader.one_sent(AppendEntries, "b")
    assert (question.prev_log_index, question.entries) == (1, ())

    leader.receive(refuse(question, 0, 0))

    probe = leader.one_sent(AppendEntries, "b")
    assert (probe.prev_log_index, len(probe.entries)) == (0, 1)


def test_entries_are_not_resent_if_only_their_acknowledgement_was_lost() -> None:
    """The reply to the leader's empty check reports the full match index."""
    leader = settled_leader(inflight_messages_max=2, append_entries_max=1)
    for _ in range(2):
        leader.propose(b"x")
    leader.sent()

    (beat,) = heartbeat(leader, "b")
    leader.receive(acknowledge(beat))
    leader.receive(acknowledge(leader.one_sent(AppendEntries, "b")))

    assert [request.entries for request in leader.sent(AppendEntries, "b")] in ([], [()])
    assert leader.core.progress["b"].match_index == 3


def test_snapshot_replaces_entries_that_were_lost_and_then_compacted() -> None:
    """Known bugs 37 and 49: the window is full of lost messages, and their entries are no longer in the log."""
    leader = settled_leader(inflight_messages_max=1)
    leader.propose(b"lost")
    leader.propose(b"more")
    acknowledge_all(leader, "c")
    leader.take_snapshot()

    leader.receive(*map(acknowledge, heartbeat(leader, "b")))

    assert leader.one_sent(InstallSnapshot, "b").snapshot.index == 3


# Commits


def long_settled_leader() -> Replica:
    """Returns a leader that has led long enough to know which followers have waiting clients."""
    leader = settled_leader(commit_notice_ms=5)
    for _ in range(2):
        leader.pass_ms(NOTIFY_MS // 2)
        acknowledge_all(leader)
    return leader


def test_commit_without_waiting_clients_is_sent_with_the_next_heartbeat() -> None:
    """Under load the next entries carry the commit index. A separate message would double the messages per write."""
    leader = long_settled_leader()
    leader.propose(b"x")
    leader.receive(*map(acknowledge, leader.sent(AppendEntries)))
    assert leader.sent(AppendEntries) == []

    due_ms = leader.core.next_deadline_ms()
    leader.pass_ms(due_ms - leader.now_ms)

    assert due_ms == leader.core.heartbeat_deadline_ms - leader.core.config.heartbeat_ms
    assert [(told.to, told.leader_commit) for told in leader.sent(AppendEntries)] == [("b", 2), ("c", 2)]


@pytest.mark.parametrize(
    "wants_more",
    [
        None,
        lambda core, now_ms: core.propose((b"y",), now_ms),
        lambda core, now_ms: core.hurry_commit("c"),
        lambda core, now_ms: core.read(7, now_ms),
        lambda core, now_ms: core.transfer_leadership("c", now_ms),
    ],
    ids=["idle", "a writer", "a client of the follower", "a reader", "a leadership transfer"],
)
def test_processing_a_reply_may_wait_for_the_next_heartbeat_if_nothing_needs_it(wants_more) -> None:
    """This saves the driver one turn for each write and each heartbeat."""
    leader = long_settled_leader()
    leader.propose(b"x")
    of_b, of_c = map(acknowledge, leader.sent(AppendEntries))

    assert not leader.core.may_wait(of_b), "it commits the entry"
    leader.receive(of_b)
    if wants_more is not None:
        wants_more(leader.core, leader.now_ms)

    assert leader.core.may_wait(of_c) == (wants_more is None)


@pytest.mark.parametrize("seed", range(10))
def test_reply_that_may_wait_causes_no_commit_message_or_earlier_deadline(seed) -> None:
    random, leader = Random(seed), settled_leader(commit_notice_ms=5, inflight_messages_max=3, check_quorum=False)
    core, requests, waited = leader.core, {"b": [], "c": []}, 0

    for _ in range(1_000):
        peer = random.choice("bc")
        if random.random() < 0.2:
            core.propose((b"x",), leader.now_ms, asker=peer if random.random() < 0.05 else NO_NODE)
        if random.random() < 0.01:
            leader.lose(peer)
        leader.pass_ms(random.randrange(12))
        for request in leader.sent(AppendEntries):
            requests[request.to].append(request)
        if requests[peer]:
            reply = acknowledge(requests[peer].pop(0))
            may_wait, before = core.may_wait(reply), (core.log.commit_index, core.next_deadline_ms())
            leader.receive(reply)
            if may_wait:
                waited += 1
                assert (leader.sent(), core.log.commit_index, core.next_deadline_ms()) == ([], *before)

    assert waited


def test_reply_to_a_commit_notice_may_wait() -> None:
    leader = long_settled_leader()
    leader.core.propose((b"x",), leader.now_ms, asker="b")
    leader.drain()
    leader.receive(*map(acknowledge, leader.sent(AppendEntries)))

    assert leader.core.may_wait(acknowledge(leader.one_sent(AppendEntries, "b")))


@pytest.mark.parametrize(("is_new", "told"), [(False, "b"), (True, "bc")])
def test_follower_that_may_have_waiting_clients_gets_each_commit_after_a_short_delay(is_new, told) -> None:
    """Under load, a follower repeats only occasionally that it has waiting clients. A new leader therefore assumes
    that clients wait at all followers."""
    leader = settled_leader(commit_notice_ms=5) if is_new else long_settled_leader()
    if not is_new:
        leader.core.hurry_commit("b")
    leader.propose(b"x")
    leader.receive(*map(acknowledge, leader.sent(AppendEntries)))
    assert leader.sent(AppendEntries) == []

    leader.pass_ms(5)

    assert [(notice.to, notice.leader_commit) for notice in leader.sent(AppendEntries)] == [(id, 2) for id in told]


def test_new_leader_announces_its_first_commit_at_once() -> None:
    """Clients at any follower may wait for inherited entries, and only the old leader knew that. Waiting for a
    heartbeat would lengthen the failover, and with rare heartbeats the clients would time out."""
    leader = leader_of(commit_notice_ms=5)

    leader.receive(*map(acknowledge, leader.sent(AppendEntries)))

    assert [(told.to, told.leader_commit) for told in leader.sent(AppendEntries)] == [("b", 1), ("c", 1)]


def test_follower_with_a_pending_read_is_notified_of_the_commit_at_once() -> None:
    """The follower is behind when it requests the read index."""
    leader = settled_leader(commit_notice_ms=5)
    leader.propose(b"x")
    to_b, to_c = leader.sent(AppendEntries)
    leader.receive(acknowledge(to_c))
    leader.receive(ReadIndex("b", "a", leader.term, 7))
    assert [reply.index for reply in leader.sent(ReadIndexReply)] == [2]

    leader.receive(acknowledge(to_b))

    assert [(told.to, told.leader_commit) for told in leader.sent(AppendEntries)] == [("b", 2)]


@pytest.mark.parametrize("own", [True, False], ids=["its own command", "another node's command"])
def test_follower_with_waiting_clients_is_notified_of_the_commit_at_once(own) -> None:
    """The follower either forwarded the command, or has consumers or lock waiters that wait for another writer."""
    leader = settled_leader(commit_notice_ms=5)
    leader.core.propose((b"x",), leader.now_ms, asker="b" if own else NO_NODE)
    leader.drain()
    if not own:
        leader.core.hurry_commit("b")

    leader.receive(*map(acknowledge, leader.sent(AppendEntries)))

    assert [notice.to for notice in leader.sent(AppendEntries)] == ["b"]


def test_pending_commit_notice_for_a_lost_peer_does_not_cause_a_busy_loop() -> None:
    """A lost peer gets only probes, so the notice's deadline would stay in the past."""
    leader = settled_leader(commit_notice_ms=5)
    leader.propose(b"x")
    x = leader.sent(AppendEntries)
    leader.propose(b"y")
    leader.receive(*map(acknowledge, x))

    leader.lose("b")
    for _ in range(3):
        leader.drain()
        leader.receive(*(acknowledge(request) for request in leader.sent(AppendEntries) if request.to == "c"))
        leader.pass_ms(10)

    assert leader.core.next_deadline_ms() > leader.now_ms
