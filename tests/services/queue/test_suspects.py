"""Tests that a delivery is marked as `suspect` if earlier deliveries ended without an ack or nack."""

import pytest

from mufakat_server.services.queue.replicated.commands import Configure, Dequeue, Enqueue, GiveBack, Nack
from mufakat_server.services.queue.replicated.store import UNANSWERED_SINCE
from tests.services.queue.driver import Driver


def marks(queue: Driver, ends: list[str], **details: str) -> list[bool]:
    """Ends deliveries of one message as `ends` specifies, then delivers it once more. Returns all `suspect` flags."""
    queue(Enqueue("q", b"1", **details))
    found = []
    for end in [*ends, "none"]:
        (told,) = queue(Dequeue("q", visibility_ms=1_000))["messages"]
        found.append(told.get("suspect", False))
        if end == "late":
            queue.advance(1_000)
        elif end == "disconnect":
            queue(GiveBack(((1, told["receipt"]),), seen=True))
        elif end != "none":
            queue(Nack(1, unseen=end == "unseen"))
        queue = queue.restored()
    return found


@pytest.mark.parametrize("details", [{}, {"group": "g"}], ids=["plain", "in a message group"])
def test_message_is_suspect_after_two_unanswered_deliveries_until_a_nack(details: dict[str, str]) -> None:
    ends = ["late", "disconnect", "unseen", "late", "nack", "nack", "late"]

    assert [False, False, True, True, True, False, False, False] == marks(Driver(), ends, **details)


def test_last_delivery_is_suspect_after_one_unanswered_delivery() -> None:
    queue = Driver()
    queue(Configure("q", max_deliveries=3))

    assert [False, False, True] == marks(queue, ["nack", "disconnect"])


def test_an_earlier_log_version_marks_nothing() -> None:
    queue = Driver()
    queue.version = UNANSWERED_SINCE - 1

    assert not any(marks(queue, ["late", "disconnect", "late"]))
