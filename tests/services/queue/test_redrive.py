"""Tests that a redrive respects the limits of its queue, and always ends."""

import pytest

from mufakat_server.services.queue.replicated.model.commands import Configure, Redrive
from mufakat_server.services.queue.replicated.model.limits import MESSAGE_OVERHEAD_BYTES
from mufakat_server.services.queue.replicated.sweeps import scanning
from tests.services.queue.driver import Driver
from tests.services.queue.move_tools import fail_first, put, ready


@pytest.fixture
def dead(queue: Driver) -> Driver:
    for payload in (b"1", b"2", b"3"):
        put(queue, "q", payload)
        fail_first(queue, "q")
    return queue


@pytest.mark.parametrize("ids", [(), (1, 2, 3)])
@pytest.mark.parametrize(("limit", "value"), [("max_messages", 2), ("max_bytes", 2 * (MESSAGE_OVERHEAD_BYTES + 1))])
def test_redrive_ends_when_the_queue_is_full(dead, ids, limit, value):
    dead(Configure("q", **{limit: value}))

    assert dead(Redrive("q", ids=ids)) == {"ok": True, "moved": 2, "more": False, "before_id": 4, "limit": limit}
    assert ready(dead, "q") == [b"1", b"2"]
    assert dead(Redrive("q", ids=ids)) == {"ok": True, "moved": 1, "more": False, "before_id": 4}


def test_redrive_of_log_version_8_ignores_the_limits(dead):
    dead.version = 8
    dead(Configure("q", max_messages=1))

    assert dead(Redrive("q")) == {"ok": True, "moved": 3, "more": False, "before_id": 4}


def test_message_that_fails_again_during_a_redrive_stays_dead(dead, monkeypatch):
    monkeypatch.setattr(scanning, "SWEEP_PER_ENTRY_MAX", 2)
    first = dead(Redrive("q"))
    fail_first(dead, "q")

    assert not dead(Redrive("q", first["before_id"], after_id=first["after_id"]))["more"]
    assert ready(dead, "q") == [b"2", b"3"]
