"""Tests `Progress`, the leader's view of one peer, in the states probe, replicate and snapshot."""

from mufakat_server.raft.core.progress import SEND_TIMES_MAX, Progress, ProgressState

WINDOW = {"messages_max": 3, "bytes_max": 100}


#: A sequence number higher than that of all other messages in a test.
NEXT = 1_000


def probing(next_index: int = 11) -> Progress:
    return Progress(next_index=next_index, now_ms=1_000)


def replicating(match_index: int = 10) -> Progress:
    progress = probing(match_index + 1)
    progress.on_match(match_index)
    assert progress.state is ProgressState.REPLICATE
    return progress


def test_new_peer_gets_one_probe_at_a_time() -> None:
    """Paper 5.3: nextIndex starts after the leader's last entry. A match at index 0 does not end the probing."""
    progress = probing()
    assert (progress.state, progress.next_index, progress.match_index) == (ProgressState.PROBE, 11, 0)

    progress.on_entries_sent(1, 15, 5)
    assert progress.next_index == 11
    assert not progress.may_send_entries(**WINDOW)
    progress.resume_probe()
    assert progress.may_send_entries(**WINDOW)

    assert not progress.on_match(0)
    assert progress.state is ProgressState.PROBE


def test_the_window_is_bounded_by_messages_and_by_bytes() -> None:
    """Known bug 36. Acknowledgements are cumulative, so a lost one is harmless. A stale acknowledgement does not
    lower the match index (known bug 28)."""
    by_count, by_bytes = replicating(), replicating()
    for number in range(3):
        assert by_count.may_send_entries(**WINDOW)
        by_count.on_entries_sent(number, 11 + number, 10)
    by_bytes.on_entries_sent(1, 11, 100)
    assert not by_count.may_send_entries(**WINDOW) and not by_bytes.may_send_entries(**WINDOW)

    by_count.on_match(12)
    assert not by_count.on_match(11)

    assert (by_count.inflight_messages, by_count.inflight_bytes) == (1, 10)
    assert (by_count.match_index, by_count.next_index) == (12, 14)


# Rejections and lost messages


def test_rejection_while_replicating_starts_a_probe_at_the_match_index() -> None:
    """A message was lost. A rejection at the match index is stale (known bug 29, CCF#3723)."""
    progress = replicating()
    progress.on_entries_sent(1, 12, 10)

    assert not progress.on_rejection(NEXT, 10, 5)
    assert progress.on_rejection(NEXT, 12, 5)

    assert progress.state is ProgressState.PROBE
    assert progress.next_index == 11
    assert progress.inflight_messages == 0


def test_only_the_first_rejection_after_a_lost_message_counts() -> None:
    """Otherwise each rejection would resend all entries in flight, endlessly on a link with high latency."""
    progress = replicating()
    for sequence in range(1, 6):
        progress.on_sent(sequence, 1_000)
        progress.on_entries_sent(sequence, 10 + sequence, 5)

    answers = [progress.on_rejection(sequence, 9 + sequence, 10) for sequence in range(2, 4)]
    progress.on_sent(6, 1_000)
    progress.on_entries_sent(6, 15, 25)
    progress.on_match(10)
    answers += [progress.on_rejection(sequence, 9 + sequence, 10) for sequence in range(4, 6)]

    assert answers == [True, False, False, False]
    assert progress.next_index == 16


def test_entries_of_a_probe_are_not_resent_if_a_heartbeat_reply_arrives_first() -> None:
    progress = probing()
    progress.on_entries_sent(1, 15, 50)

    progress.on_match(10)

    assert progress.state is ProgressState.REPLICATE
    assert (progress.next_index, progress.inflight_bytes) == (16, 50)


def test_unacknowledged_entries_are_resent_after_a_broken_connection() -> None:
    ahead, asked = replicating(), probing()
    for progress in (ahead, asked):
        progress.on_entries_sent(1, 15, 50)
        progress.on_lost()
        progress.on_match(10)

        assert progress.next_index == 11
        assert progress.inflight_bytes == 0


def test_rejection_of_an_earlier_probe_is_ignored() -> None:
    """Known bug 29."""
    progress = probing(11)
    progress.on_rejection(NEXT, 10, 6)
    assert progress.next_index == 7
    progress.on_entries_sent(2, 7, 0)

    assert not progress.on_rejection(NEXT, 10, 2)

    assert progress.next_index == 7
    assert progress.probe_sent


def test_probe_always_moves_back_but_never_below_the_match_index() -> None:
    """The search therefore ends for any hint."""
    progress = probing(11)
    progress.on_rejection(NEXT, 10, 500)
    assert progress.next_index == 10

    progress.on_match(3)
    progress.on_rejection(NEXT, 9, 0)

    assert progress.next_index == 4


def test_checks_for_lost_messages_are_rate_limited() -> None:
    """Otherwise each reply without progress would trigger the next check."""
    progress = replicating()

    asked = [progress.take_loss_check(now_ms, 25) for now_ms in (1_000, 1_010, 1_024, 1_025, 1_049, 1_050)]

    assert asked == [True, False, False, True, False, True]


# Snapshots


def test_peer_gets_no_entries_until_it_has_stored_the_snapshot() -> None:
    """Known bug 45: a stale rejection must not return the peer to the snapshot state."""
    progress = probing()
    progress.become_snapshot(20)

    progress.on_match(15)
    assert progress.state is ProgressState.SNAPSHOT
    assert not progress.may_send_entries(**WINDOW)
    assert not progress.on_rejection(NEXT, 15, 0)
    progress.on_match(20)

    assert (progress.state, progress.next_index) == (ProgressState.PROBE, 21)
    assert not progress.on_rejection(NEXT, 10, 0)


def test_result_of_a_snapshot_transfer_decides_when_to_probe() -> None:
    """After a failed transfer the leader probes at once. After a delivery it waits for the next heartbeat, because
    the reply may be slow or lost (known bug 44). A peer without a transfer is not affected."""
    failed, delivered, replicates = probing(), probing(), replicating()
    for progress in (failed, delivered):
        progress.become_snapshot(20)

    for progress in (failed, replicates):
        progress.on_snapshot_failed()
    for progress in (delivered, replicates):
        progress.on_snapshot_delivered()

    assert (failed.state, failed.next_index) == (ProgressState.PROBE, 1)
    assert failed.may_send_entries(**WINDOW)
    assert (delivered.state, delivered.next_index) == (ProgressState.PROBE, 21)
    assert not delivered.may_send_entries(**WINDOW)
    delivered.resume_probe()
    assert delivered.may_send_entries(**WINDOW)
    assert replicates.state is ProgressState.REPLICATE


# Contact


def test_time_of_contact_is_the_send_time_of_the_request() -> None:
    """Known bug 69: a reply proves only that the peer was a follower at some time after the request was sent."""
    progress = probing()
    for sequence in (1, 2, 3):
        progress.on_sent(sequence, 1_000 + 100 * sequence)

    progress.on_ack(2)
    progress.on_ack(1)

    assert (progress.acked_sequence, progress.acked_sent_ms) == (2, 1_200)


def test_remembered_send_times_are_bounded() -> None:
    """A silent peer must not use more and more memory. A reply to a forgotten request is not counted as contact."""
    progress = probing()
    for sequence in range(1, SEND_TIMES_MAX + 51):
        progress.on_sent(sequence, 1_000 + sequence)

    progress.on_ack(10)

    assert len(progress._send_times) <= SEND_TIMES_MAX
    assert progress.acked_sent_ms == 1_000
