"""Planted bugs in delivery limits: too many deliveries, and messages that wait although they are allowed."""

from tests.simulation.planted import Bug

_DELIVERY = "services.queue.replicated.delivery"

BUGS = (
    Bug(
        "batch_ignores_the_concurrency",
        f"{_DELIVERY}.limiter:allowance_of",
        "max(0, limit.concurrency - len(queue.in_flight))",
        "limit.concurrency",
        group="queue",
        symptom="a queue has more messages in flight than its `concurrency`",
    ),
    Bug(
        "group_rate_counts_nothing",
        f"{_DELIVERY}.dispatcher:Dispatcher.on_delivered",
        "limiter.count_delivery(queue, group, store.time_ms)",
        "pass",
        group="queue",
        symptom="a message group delivers faster than its rate",
    ),
    Bug(
        "closed_group_delivers_its_active_message",
        f"{_DELIVERY}.dispatcher:Dispatcher._next_of_queue",
        "elif queue.scopes is None:",
        "elif True:",
        group="queue",
        symptom="a message group delivers once more after a pause, a hold or a lower limit",
    ),
    Bug(
        "free_place_wakes_nobody",
        f"{_DELIVERY}.dispatcher:Dispatcher.on_changed",
        "queue.settings.concurrency or ",
        "",
        group="queue",
        symptom="consumers sleep on although the queue is below its `concurrency` again",
    ),
    Bug(
        "rate_has_no_timer",
        f"{_DELIVERY}.dispatcher:Dispatcher.next_due_ms",
        "self.limiter.blocking.first()",
        "None",
        group="queue",
        symptom="a message that a rate has held back waits for an unrelated log entry",
    ),
    Bug(
        "higher_group_limit_opens_no_group",
        f"{_DELIVERY}.dispatcher:Dispatcher.on_configured",
        "if settings.group_limits != before.group_limits:",
        "if settings.group_limits != before.group_limits and queue.scopes is None:",
        group="queue",
        symptom="a message group keeps to its old limit until its next event",
    ),
)
