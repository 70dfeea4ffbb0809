"""The taskiq broker and task of the rolling restart test."""

import asyncio
import os
from typing import Any

from mufakat.taskiq import MufakatBroker
from tests.chaos.upgrade.jobs import noted

broker = MufakatBroker(os.environ["MUFAKAT_NODES"])


@broker.task(task_name="work")
async def work(job: dict[str, Any]) -> None:
    with noted(job) as seconds:
        await asyncio.sleep(seconds)
