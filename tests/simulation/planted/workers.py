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
    Bug(
        "retry_takes_a_place",
        "services.queue.replicated.delivery.limiter:Limiter._places_taken",
        "limit.concurrency == 1 or ",
        "True or ",
        group="queue",
        symptom="jobs that wait for their retries stop a message group without an order",
    ),
    Bug(
        "cancelled_thread_loses_its_place",
        "services.queue.replicated.life_cycle.ending:Finisher.extend",
        "if context.version >= CANCELLED_EXTEND_SINCE:",
        "if False:",
        group="queue",
        symptom="the next job starts beside a cancelled one that still runs",
    ),
    Bug(
        "stopped_job_keeps_its_place",
        "mufakat._consuming.message:Message._discard",
        "self._consumer.discard(self._named)",
        "pass",
        group="queue",
        symptom="a limited queue waits for the timeout of a cancelled job that has stopped",
    ),
)
