"""Tests the checker that limits the time for which a client goes without service."""

from tests.simulation.checkers.service_deadline import SERVED_S, ServiceDeadline

SERVED_US = round(SERVED_S * 1_000_000)


def test_work_that_began_before_the_fault_does_not_count():
    now_us = 0
    deadline = ServiceDeadline(lambda: now_us)
    for activity in ("old", "new"):
        deadline.expect(activity)
        deadline.on_served(activity, begun_us=0)
    assert deadline.are_all_served()

    now_us = 10
    deadline.on_fault()
    now_us = 20
    deadline.on_served("old", begun_us=9)
    deadline.on_served("new", begun_us=10)

    now_us = 10 + SERVED_US
    assert (False, []) == (deadline.are_all_served(), deadline.overdue())
    now_us += 1
    assert deadline.overdue() == ["old"]


def test_a_client_that_was_served_once_must_be_served_again():
    now_us = 5
    deadline = ServiceDeadline(lambda: now_us)
    deadline.expect("watch")
    deadline.on_served("watch", begun_us=5)

    now_us = 6 + SERVED_US

    assert deadline.overdue() == ["watch"]
