"""Tests the rare cases of jobs in a dead-letter queue that the random histories seldom reach."""

from mufakat_server.services.base.replicated.key_archive import KEEP_MS
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.queue.replicated.inspection import jobs
from mufakat_server.services.queue.replicated.model.commands import Configure, Dequeue, Enqueue, Pop, Redrive, Reject
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn
from tests.services.log import Log

LARGE = b"%600d" % 1


def log_with_dead_letter() -> Log:
    log = Log("queue")
    log(RaiseVersion(KNOWN))
    for command in (Configure("q", dead_letter_queue="failed", keep_ms=1_000), Enqueue("q", LARGE), Dequeue("q")):
        log(command)
    log(Reject(1))
    return log


def test_retried_pop_of_an_old_dead_letter_has_its_payload_after_the_record_has_ended():
    log = log_with_dead_letter()
    log(Pop("failed"), "key", passed_ms=KEEP_MS)

    assert log(Pop("failed"), "key", passed_ms=2_000)["item"] == LARGE


def test_moved_job_that_fails_in_the_millisecond_of_its_redrive_is_a_dead_letter_of_its_new_queue():
    log = log_with_dead_letter()
    log(Move("failed", "other", 0, 0), passed_ms=1)
    log(MoveOn(((1, 0, 1),)))

    for command in (Dequeue("other"), Reject(1), Redrive("other"), Dequeue("other"), Reject(1)):
        log(command)

    assert jobs.queues_of(log.machine.inner.store.messages[1]) == ("other",)


def test_move_counts_the_keep_that_a_message_takes_along():
    log = Log("queue")
    log(RaiseVersion(KNOWN))
    for command in (Configure("q", keep_ms=1_000), Configure("small", max_bytes=400), Enqueue("q", b"1")):
        log(command)

    log(Move("q", "small", 0, 0), passed_ms=1)
    log(MoveOn(((1, 0, 1),)))

    assert log.machine.inner.features.moves.get(1).trouble == "queue_full"
