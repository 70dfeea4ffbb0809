"""Uses name prefixes and shared bindings with kombu, and two schedulers with taskiq."""

import asyncio
from datetime import UTC, datetime
from typing import Any

import kombu
from taskiq import ScheduledTask, TaskiqResult
from taskiq.schedule_sources import LabelScheduleSource

import mufakat
import mufakat.celery
from mufakat.taskiq import MufakatBroker, MufakatResultBackend, MufakatScheduler
from tests.released.programs.shell import Shell
from tests.released.programs.told import Told


def program(shell: Shell) -> None:
    routes_a_message(shell)
    asyncio.run(schedules_a_task(shell.addresses, shell.told))
    asyncio.run(stores_a_result(shell.addresses, shell.told))


def routes_a_message(shell: Shell) -> None:
    url, options = shell.addresses[0].replace("http", "mufakat"), {"name_prefix": "team:"}
    exchange = kombu.Exchange("events", "topic")
    with kombu.Connection(url, transport_options=options) as worker:
        kombu.Queue("orders", exchange, "order.*")(worker.default_channel).declare()
    with kombu.Connection(url, transport_options=options) as sender:
        kombu.Producer(sender.default_channel, exchange).publish("paid", routing_key="order.paid")
    shell("queue receive team:orders --wait 10 --ack")


async def schedules_a_task(addresses: list[str], told: Told) -> None:
    due = datetime.now(UTC)
    for _ in range(2):
        broker = MufakatBroker(addresses, queue_name="periodic")
        source = LabelScheduleSource(broker)
        scheduler = MufakatScheduler(broker, [source])
        await scheduler.startup()
        await scheduler.on_ready(source, ScheduledTask(task_name="report", labels={}, args=[], kwargs={}, time=due))
        await scheduler.shutdown()
    async with mufakat.connect(addresses) as mk:
        told("tasks of two schedulers", (await mk.queue("periodic").stats())["ready"])


async def stores_a_result(addresses: list[str], told: Told) -> None:
    results: Any = MufakatResultBackend(addresses, prefix="team:")
    await results.set_result("task", TaskiqResult(is_err=False, return_value=3, execution_time=0))
    told("MufakatResultBackend prefix", (await results.get_result("task")).return_value)
    await results.shutdown()
    async with mufakat.connect(addresses) as mk:
        told("the result's key has the prefix", await mk.cache().get("team:taskiq:result:task") is not None)
