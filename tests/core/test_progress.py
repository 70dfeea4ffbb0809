"""One peer's progress alone: probe, replicate, snapshot, and what each answer does to it."""

from mufakat_server.raft.core.progress import SEND_TIMES_MAX, Progress, ProgressState

ROOM = {"messages_max": 3, "bytes_max": 100}


#: The sequence of a message that is sent after all others of a test.
NEXT = 1_000


def probing(next_index: int = 11) -> Progress:
    return Progress(next_index=next_index, now_ms=1_000)


def replicating(match_index: int = 10) -> Progress:
    progress = probing(match_index + 1)
    progress.on_match(match_index)
    assert progress.state is ProgressState.REPLICATE
    return progress


def test_a_new_peer_is_asked_once_where_the_logs_meet() -> None:
    """Paper 5.3: nextIndex begins after the leader's last entry. An answer about index 0 proves nothing there."""
    progress = probing()
    assert (progress.state, progress.next_index, progress.match_index) == (ProgressState.PROBE, 11, 0)

    progress.on_entries_sent(1, 15, 5)
    assert progress.next_index == 11
    assert not progress.may_send_entries(**ROOM)
    progress.resume_probe()
    assert progress.may_send_entries(**ROOM)

    assert not progress.on_match(0)
    assert progress.state is ProgressState.PROBE


def test_the_window_is_bounded_by_messages_and_by_bytes() -> None:
    """Known bug 36. An acknowledgement frees everything up to it: it stands for earlier ones that were lost, and a
    stale one moves nothing back (known bug 28)."""
    by_count, by_bytes = replicating(), replicating()
    for number in range(3):
        assert by_count.may_send_entries(**ROOM)
        by_count.on_entries_sent(number, 11 + number, 10)
    by_bytes.on_entries_sent(1, 11, 100)
    assert not by_count.may_send_entries(**ROOM) and not by_bytes.may_send_entries(**ROOM)

    by_count.on_match(12)
    assert not by_count.on_match(11)

    assert (by_count.inflight_messages, by_count.inflight_bytes) == (1, 10)
    assert (by_count.match_index, by_count.next_index) == (12, 14)


# Refusals and losses


def test_a_refusal_while_replicating_starts_a_probe_at_the_last_proven_entry() -> None:
    """Something on the way was lost. A refusal of what is proven is stale (known bug 29, CCF#3723)."""
    progress = replicating()
    progress.on_entries_sent(1, 12, 10)

    assert not progress.on_refusal(NEXT, 10, 5)
    assert progress.on_refusal(NEXT, 12, 5)

    assert progress.state is ProgressState.PROBE
    assert progress.next_index == 11
    assert progress.inflight_messages == 0


def test_of_all_that_is_refused_after_a_loss_the_first_alone_counts() -> None:
    """Else what is on its way is sent again for each, over and over on a long way."""
    progress = replicating()
    for sequence in range(1, 6):
        progress.on_sent(sequence, 1_000)
        progress.on_entries_sent(sequence, 10 + sequence, 5)

    answers = [progress.on_refusal(sequence, 9 + sequence, 10) for sequence in range(2, 4)]
    progress.on_sent(6, 1_000)
    progress.on_entries_sent(6, 15, 25)
    progress.on_match(10)
    answers += [progress.on_refusal(sequence, 9 + sequence, 10) for sequence in range(4, 6)]

    assert answers == [True, False, False, False]
    assert progress.next_index == 16


def test_what_a_probe_carries_is_not_sent_again_where_a_heartbeat_is_answered_first() -> None:
    progress = probing()
    progress.on_entries_sent(1, 15, 50)

    progress.on_match(10)

    assert progress.state is ProgressState.REPLICATE
    assert (progress.next_index, progress.inflight_bytes) == (16, 50)


def test_where_the_connection_breaks_all_that_is_not_answered_goes_again() -> None:
    ahead, asked = replicating(), probing()
    for progress in (ahead, asked):
        progress.on_entries_sent(1, 15, 50)
        progress.on_lost()
        progress.on_match(10)

        assert progress.next_index == 11
        assert progress.inflight_bytes == 0


def test_a_refusal_of_another_probe_than_the_last_is_stale() -> None:
    """Known bug 29: it was sent before the probe that is out."""
    progress = probing(11)
    progress.on_refusal(NEXT, 10, 6)
    assert progress.next_index == 7
    progress.on_entries_sent(2, 7, 0)

    assert not progress.on_refusal(NEXT, 10, 2)

    assert progress.next_index == 7
    assert progress.probe_sent


def test_a_probe_always_goes_back_and_never_below_what_is_proven() -> None:
    """Whatever a hint says, the search ends."""
    progress = probing(11)
    progress.on_refusal(NEXT, 10, 500)
    assert progress.next_index == 10

    progress.on_match(3)
    progress.on_refusal(NEXT, 9, 0)

    assert progress.next_index == 4


def test_a_lost_message_is_asked_about_once_in_a_pause() -> None:
    """Each answer that brings no news would otherwise lead to the next question."""
    progress = replicating()

    asked = [progress.take_loss_check(now_ms, 25) for now_ms in (1_000, 1_010, 1_024, 1_025, 1_049, 1_050)]

    assert asked == [True, False, False, True, False, True]


# Snapshots


def test_a_peer_that_is_sent_a_snapshot_gets_no_entries_until_it_holds_it() -> None:
    """Known bug 45: a later refusal, stale, must not push the peer back to it."""
    progress = probing()
    progress.become_snapshot(20)

    progress.on_match(15)
    assert progress.state is ProgressState.SNAPSHOT
    assert not progress.may_send_entries(**ROOM)
    assert not progress.on_refusal(NEXT, 15, 0)
    progress.on_match(20)

    assert (progress.state, progress.next_index) == (ProgressState.PROBE, 21)
    assert not progress.on_refusal(NEXT, 10, 0)


def test_how_a_snapshot_ended_decides_what_is_asked_next() -> None:
    """After a failure at once; a delivered one is asked about after the next heartbeat, because its reply may take
    its time, and may be lost (known bug 44). Without a snapshot under way nothing changes."""
    failed, delivered, replicates = probing(), probing(), replicating()
    for progress in (failed, delivered):
        progress.become_snapshot(20)

    for progress in (failed, replicates):
        progress.on_snapshot_failed()
    for progress in (delivered, replicates):
        progress.on_snapshot_delivered()

    assert (failed.state, failed.next_index) == (ProgressState.PROBE, 1)
    assert failed.may_send_entries(**ROOM)
    assert (delivered.state, delivered.next_index) == (ProgressState.PROBE, 21)
    assert not delivered.may_send_entries(**ROOM)
    delivered.resume_probe()
    assert delivered.may_send_entries(**ROOM)
    assert replicates.state is ProgressState.REPLICATE


# Contact


def test_contact_is_dated_from_the_request_and_not_from_its_answer() -> None:
    """Known bug 69: what the answer proves is that the peer followed after the request was sent."""
    progress = probing()
    for sequence in (1, 2, 3):
        progress.on_sent(sequence, 1_000 + 100 * sequence)

    progress.on_answer(2)
    progress.on_answer(1)

    assert (progress.acked_sequence, progress.acked_sent_ms) == (2, 1_200)


def test_remembered_send_times_are_bounded() -> None:
    """A peer that never answers costs no memory; its late answer to something forgotten proves less."""
    progress = probing()
    for sequence in range(1, SEND_TIMES_MAX + 51):
        progress.on_sent(sequence, 1_000 + sequence)

    progress.on_answer(10)

    assert len(progress._send_times) <= SEND_TIMES_MAX
    assert progress.acked_sent_ms == 1_000
