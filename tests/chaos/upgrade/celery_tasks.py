"""The Celery application of the rolling restart test. Its tasks run again after a crash."""

import os
import time
from typing import Any

from celery import Celery

import mufakat.celery  # noqa: F401  It makes mufakat:// known.
from tests.chaos.upgrade.jobs import noted

app = Celery("celery", broker=os.environ["UPGRADE_BROKER"])
app.conf.task_acks_late = True
app.conf.task_reject_on_worker_lost = True


@app.task(name="work")
def work(job: dict[str, Any]) -> None:
    with noted(job) as seconds:
        time.sleep(seconds)
