"""A delivery is marked as `suspect` if earlier ones ended without an answer."""

import pytest

from mufakat_server.services.queue.replicated.commands import Configure, Dequeue, Enqueue, GiveBack, Nack
from mufakat_server.services.queue.replicated.store import UNANSWERED_SINCE
from tests.services.queue.driving import Driver


def marks(queue: Driver, ends: list[str], **details: str) -> list[bool]:
    """Whether each delivery is suspect, if the deliveries end in these ways. One more delivery follows them."""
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


@pytest.mark.parametrize("details", [{}, {"group": "g"}], ids=["plain", "in a group"])
def test_two_deliveries_without_an_answer_make_a_suspect_until_one_is_answered(details: dict[str, str]) -> None:
    ends = ["late", "disconnect", "unseen", "late", "nack", "nack", "late"]

    assert [False, False, True, True, True, False, False, False] == marks(Driver(), ends, **details)


def test_one_is_enough_before_the_last_delivery() -> None:
    queue = Driver()
    queue(Configure("q", max_deliveries=3))

    assert [False, False, True] == marks(queue, ["nack", "disconnect"])


def test_an_earlier_log_version_marks_nothing() -> None:
    queue = Driver()
    queue.version = UNANSWERED_SINCE - 1

    assert not any(marks(queue, ["late", "disconnect", "late"]))
