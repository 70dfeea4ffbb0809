"""The Celery application of test_celery.py. `CELERY_BROKER_URL` has the address of its broker."""

from pathlib import Path

from celery import Celery

from tests.sqs_clients.work import VISIBILITY_SECONDS

app = Celery("tasks", set_as_current=False)
# If the acknowledgement of a task is lost, the task is redelivered.
app.conf.task_acks_late = True
app.conf.broker_transport_options = {
    "region": "us-east-1",
    "visibility_timeout": VISIBILITY_SECONDS,
}


@app.task
def note(number: int) -> None:
    """Creates a marker file in the worker's directory to show that the task ran."""
    Path(f"{number}.done").touch()
