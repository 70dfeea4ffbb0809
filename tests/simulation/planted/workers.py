"""Planted bugs by which a bad worker or a bad job harms the others."""

from tests.simulation.planted import Bug

_CONNECTION = "services.queue.local.connections:ConsumerConnection"

BUGS = (
    Bug(
        "frozen_worker_gets_more_jobs",
        f"{_CONNECTION}.is_silent",
        "self._is_silent = True",
        "pass",
        group="queue",
        symptom="a frozen worker takes the freed place of a limited queue again after each timeout",
    ),
    Bug(
        "thawed_worker_stays_skipped",
        f"{_CONNECTION}.wait_response",
        "self._is_silent = False",
        "pass",
        group="queue",
        symptom="a worker gets no more jobs after one of its deliveries has timed out",
    ),
)
