"""Adapts each Celery worker that uses `mufakat://`. Importing this module registers the step."""

from typing import Any

from celery import bootsteps, signals


class MufakatStep(bootsteps.Step):
    def __init__(self, consumer: Any, **options: Any) -> None:
        super().__init__(consumer, **options)
        # Imported late, because a program that only sends tasks does not need Celery's worker.
        from .bad_messages import keep_bad_messages
        from .early_tasks import return_early_tasks
        from .task_starts import control_starts
        from .warm_shutdown import finish_tasks_in_the_loop

        keep_bad_messages(consumer)
        finish_tasks_in_the_loop(consumer)
        return_early_tasks(consumer)
        control_starts(consumer)


def _on_worker_init(sender: Any, **_: Any) -> None:
    # The program may also have workers for other brokers.
    if getattr(sender.app.connection_for_read().get_transport_cls(), "driver_type", "") == "mufakat":
        sender.app.steps["consumer"].add(MufakatStep)


signals.worker_init.connect(_on_worker_init)
