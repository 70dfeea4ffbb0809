"""Tests idempotency keys that have left the table of recent responses."""

import pytest

from mufakat._connection import calls
from mufakat_server.services.base.replicated.idempotency import ARCHIVE_FULL_TOPIC
from mufakat_server.services.base.replicated.key_archive import AUTOMATIC_KEEP_MS, AUTOMATIC_PREFIX, KEEP_MS
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.lock.replicated.commands import Acquire, Release
from mufakat_server.services.queue.replicated.model.commands import Enqueue, Receive
from tests.services.log import Log

SEND = Enqueue("q", b"1")
LIMIT = "idempotency_archive_bytes_max"


def small_log(group: str = "queue", version: int = 9) -> Log:
    log = Log(group, version)
    log(SetLimits((("idempotency_keys_max", 1),)))
    return log


@pytest.mark.parametrize(
    ("key", "keep_ms"), [("order", 600_000), ("a~auto.", 600_000), ("~auto.1", 120_000), ("team\1~auto.1", 120_000)]
)
def test_an_archived_key_lasts_for_its_promised_time(key, keep_ms):
    log = small_log()
    log(SEND, key)
    log(SEND, "other", passed_ms=1)
    log = log.restored()

    assert log(SEND, key, passed_ms=keep_ms - 2) == {"ok": True, "msg_id": "1", "replayed": True}
    assert log(Enqueue("q", b"2"), key)["reason"] == "idempotency_key_reused"
    assert log(SEND, key, passed_ms=1) == {"ok": True, "msg_id": "3"}
    assert log.machine.idempotency.forgotten_early == 0


@pytest.mark.parametrize("prefix", [AUTOMATIC_PREFIX, ""])
def test_a_full_archive_evicts_automatic_keys_first_and_reports_it(prefix):
    log = small_log()
    log(SetLimits(((LIMIT, 1_000),)))
    log(SEND, "order")
    for number in range(20):
        log(SEND, f"{prefix}{number}")

    assert (ARCHIVE_FULL_TOPIC, None) in log.events
    assert (log.machine.idempotency.forgotten_early, len(log.machine.idempotency.archive)) == (16, 4)
    assert ("replayed" in log(SEND, "order")) is bool(prefix)


def test_log_version_8_has_no_archive():
    log = small_log(version=8)

    assert [log(SEND, key)["msg_id"] for key in "aba"] == ["1", "2", "3"]


def test_an_idle_group_frees_the_archive():
    log = small_log()
    for key in ("a", "~auto.b", "c"):
        log(SEND, key)

    for left in (1, 0):
        log.advance(log.machine.next_due_ms() - log.time_ms)
        assert len(log.machine.idempotency.archive) == left
    assert (log.machine.used()[LIMIT], log.machine.next_due_ms()) == (0, None)


def test_an_archived_response_that_no_longer_applies_is_discarded():
    log = small_log()
    log(SEND)
    receive = Receive("q", visibility_ms=10, waits=True)
    log(receive, "k")
    log(Receive("q"), "other", passed_ms=10)

    assert log(receive, "k")["waiting"]
    assert log.restored()(SEND, "k") == {"ok": True, "msg_id": "2"}


def test_a_request_that_is_archived_while_it_waits_gets_its_lock_once():
    log = small_log("lock")
    log(Acquire("A", "first"))
    waiting = Acquire("A", "second", wait_ms=60_000, waiter="w", node="n")
    assert log(waiting, "k")["waiting"]
    log(Release("B", "nobody"), "other")
    log(Release("A", "first"))

    assert log(waiting, "k")["token"] == 2


def test_the_documented_number_of_keys_fits():
    log = small_log()
    log.machine.inner.skip_numbers(100_000_000)
    log(SEND, "a" * 128)
    log(SEND, "b")

    assert (log.machine.used()[LIMIT] - 160) * 6_000_000 + 160 * 8192 < log.machine.limits.in_force[LIMIT]


def test_the_library_ends_its_retries_before_a_key_expires():
    assert calls.AUTOMATIC_PREFIX == AUTOMATIC_PREFIX
    assert calls.AUTOMATIC_SECONDS_MAX * 1000 < AUTOMATIC_KEEP_MS
    assert calls.KEY_SECONDS_MAX * 1000 < KEEP_MS
