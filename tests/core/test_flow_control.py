"""Tests replication flow control, modelled on etcd: pipelining limits, lost messages and commit notifications."""

import pytest

from mufakat_server.raft.core.messages import AppendEntries, InstallSnapshot, ReadIndex, ReadIndexReply
from mufakat_server.raft.core.progress import NOTIFY_MS
from mufakat_server.raft.core.types import NO_NODE
from tests.core.replica import (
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


def test_append_respects_the_entry_limit() -> None:
    leader = settled_leader(append_entries_max=2)
    leader.core.propose((b"1", b"2", b"3", b"4", b"5"), leader.now_ms)

    leader.drain()

    assert [len(request.entries) for request in leader.sent(AppendEntries, "b")] == [2, 2, 1]


def test_append_respects_the_byte_limit_except_for_its_first_entry() -> None:
    leader = settled_leader(append_bytes_max=10)
    leader.core.propose((b"x" * 30, b"x" * 5, b"x" * 5, b"x" * 5), leader.now_ms)

    leader.drain()

    assert [len(request.entries) for request in leader.sent(AppendEntries, "b")] == [1, 2, 1]


def test_a_leader_sends_no_more_than_the_window_allows() -> None:
    """Known bug 36 (etcd#14624): a slow follower must not exhaust memory or the network. It still gets heartbeats
    and does not slow down the other followers (paper 5.3)."""
    leader = settled_leader(inflight_messages_max=2, append_entries_max=1)
    for _ in range(4):
        leader.propose(b"x")
    requests = leader.sent(AppendEntries)
    waiting = [request for request in requests if request.to == "b"]
    assert [request.entries[0].index for request in waiting] == [2, 3]

    leader.receive(*(acknowledge(request) for request in requests if request.to == "c"))
    acknowledge_all(leader, "c")
    assert leader.core.log.commit_index == 5
    assert [request.to for request in heartbeat(leader)] == ["b", "c"]
    leader.receive(acknowledge(waiting[0]))

    assert [e.index for request in leader.sent(AppendEntries, "b") for e in request.entries] == [4]


def test_byte_window_is_exceeded_by_at_most_one_message() -> None:
    """Known bug 36: the leader checks the limit before each message, and each message has a size limit."""
    leader = settled_leader(inflight_bytes_max=100, append_bytes_max=60)

    for _ in range(10):
        leader.propose(b"x" * 40)

    sent = sum(len(e.data) for request in leader.sent(AppendEntries, "b") for e in request.entries)
    assert 100 <= sent <= 160


def test_a_follower_that_is_probed_gets_one_message_at_a_time() -> None:
    """See etcd's probe_and_replicate. The leader cannot pipeline before it knows where the logs match."""
    leader = leader_of()
    leader.sent()

    for _ in range(5):
        leader.propose(b"x")

    assert leader.sent(AppendEntries) == []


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


def test_leader_probes_a_follower_again_after_a_broken_connection() -> None:
    """Messages in flight may have been lost with the connection."""
    leader = settled_leader()
    leader.propose(b"x")
    leader.sent()

    leader.lose("b")

    resent = leader.one_sent(AppendEntries, "b")
    assert (resent.prev_log_index, len(resent.entries)) == (1, 1)


def test_snapshot_replaces_entries_that_were_lost_and_then_compacted() -> None:
    """Known bugs 37 and 49: the window is full of lost messages, and their entries are no longer in the log."""
    leader = settled_leader(inflight_messages_max=1)
    leader.propose(b"lost")
    leader.propose(b"more")
    acknowledge_all(leader, "c")
    leader.take_snapshot()

    leader.receive(*map(acknowledge, heartbeat(leader, "b")))

    assert leader.one_sent(InstallSnapshot, "b").snapshot.index == 3


def test_a_stalled_follower_catches_up_without_a_restart() -> None:
    """Known bug 37 (hashicorp#612): the follower's disk hangs during a minute of writes."""
    leader = settled_leader(inflight_messages_max=4, append_entries_max=2, uncommitted_bytes_max=1 << 20)
    slow = Replica("b")
    slow.receive(append("a", leader.term, new=[leader.core.log.entry(1)], to="b")).sent()
    slow.disk_holds = True

    def exchange() -> None:
        for request in leader.sent(AppendEntries):
            if request.to == "c":
                leader.receive(acknowledge(request))
            else:
                leader.receive(*slow.receive(request).sent())
        leader.receive(*slow.sent())

    for _ in range(300):
        leader.propose(b"x")
        leader.pass_ms(200)
        exchange()
    assert leader.core.progress["b"].match_index == 1
    assert slow.core.log.last_index <= 10
    slow.disk_holds = False
    slow.sync()
    for _ in range(200):
        leader.pass_ms(50)
        exchange()

    assert slow.core.log.last_index == leader.core.log.last_index == 301
    assert slow.core.log.commit_index == 301


# Commits


def test_commit_index_is_sent_alone_if_no_entries_are_pending() -> None:
    """Paper 5.3 sends the commit index with entries and heartbeats. Here it gets its own message at once."""
    leader = settled_leader()
    leader.propose(b"x")
    requests = leader.sent(AppendEntries)

    leader.receive(acknowledge(requests[0]))

    notices = leader.sent(AppendEntries)
    assert [(n.to, n.leader_commit, n.entries) for n in notices] == [("b", 2, ())]
    leader.receive(acknowledge(requests[1]))
    assert [n.to for n in leader.sent(AppendEntries)] == ["c"]


def test_heartbeat_refers_to_the_match_index_of_the_follower() -> None:
    """The consistency check then cannot fail, so a reply never rewinds the follower's progress (known bug 29)."""
    leader = settled_leader()
    leader.propose(b"x")
    acknowledge_all(leader, "b")

    assert {h.to: h.prev_log_index for h in heartbeat(leader)} == {"b": 2, "c": 1}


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


def test_follower_with_recently_waiting_clients_gets_each_commit_after_a_short_delay() -> None:
    """More clients may be waiting there, and under load the follower does not request a notice for each entry."""
    leader = long_settled_leader()
    leader.core.hurry_commit("b")
    leader.propose(b"x")
    leader.receive(*map(acknowledge, leader.sent(AppendEntries)))
    assert leader.sent(AppendEntries) == []

    leader.pass_ms(5)

    assert [(told.to, told.leader_commit) for told in leader.sent(AppendEntries)] == [("b", 2)]


def test_new_leader_announces_its_first_commit_at_once() -> None:
    """Clients at any follower may wait for inherited entries, and only the old leader knew that. Waiting for a
    heartbeat would lengthen the failover, and with rare heartbeats the clients would time out."""
    leader = leader_of(commit_notice_ms=5)

    leader.receive(*map(acknowledge, leader.sent(AppendEntries)))

    assert [(told.to, told.leader_commit) for told in leader.sent(AppendEntries)] == [("b", 1), ("c", 1)]


def test_new_leader_assumes_that_clients_wait_at_all_followers() -> None:
    """Under load, a follower repeats only occasionally that it has waiting clients."""
    leader = settled_leader(commit_notice_ms=5)
    leader.propose(b"x")
    leader.receive(*map(acknowledge, leader.sent(AppendEntries)))

    leader.pass_ms(5)

    assert [(told.to, told.leader_commit) for told in leader.sent(AppendEntries)] == [("b", 2), ("c", 2)]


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
