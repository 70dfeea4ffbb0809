"""The Celery application for work.py and its workers."""

from celery import Celery

app = Celery("tasks")


@app.task(acks_late=True)
def record(number):
    app.backend.client.rpush("runs", number)
    return number
