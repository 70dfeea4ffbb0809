"""Gives tasks a message group with Celery and taskiq, and pauses one of the groups."""

import asyncio

from celery import Celery
from celery.contrib.testing.worker import start_worker
from taskiq.api import run_receiver_task

import mufakat.celery
import mufakat.sync
from mufakat.taskiq import MufakatBroker
from tests.released.programs.asking import Asking
from tests.released.programs.shell import Shell
from tests.released.programs.told import Told

#: A group is a string or an integer.
GROUPS = ("late", 42)


def program(shell: Shell) -> None:
    asyncio.run(asks_taskiq(shell.addresses, shell.told))
    asks_celery(shell.addresses, shell.told)


async def asks_taskiq(addresses: list[str], told: Told) -> None:
    broker, done = MufakatBroker(addresses, queue_name="tasks"), asyncio.Queue[str]()

    @broker.task
    async def note(text: str) -> None:
        done.put_nowait(text)

    async with asyncio.timeout(120), mufakat.connect(addresses) as mk:
        queue = mk.queue("tasks")
        await queue.configure_group("late", paused=True)
        await broker.startup()
        for group in GROUPS:
            await note.kicker().with_labels(mufakat_group=group).kiq(f"for {group}")
        peeked = await mk.ask("queue.peek", {"queue": "tasks"}, changes=False)
        told("taskiq mufakat_group", sorted(each["group"] for each in peeked["messages"]))
        working = asyncio.create_task(run_receiver_task(broker))
        told("taskiq with a paused group", [await done.get(), (await queue.stats())["ready"]])
        await queue.reset_group("late")
        told("taskiq after the pause", await done.get())
        async with Asking(addresses, told) as ask:
            await ask.wait("/queue/stats?queue=tasks", lambda stats: not stats["in_flight"])
        working.cancel()
        await asyncio.wait({working})
        await broker.shutdown()


def asks_celery(addresses: list[str], told: Told) -> None:
    """One worker serves two queues."""
    hosts = ",".join(address.removeprefix("http://") for address in addresses)
    app = Celery("program", broker=f"mufakat://{hosts}//", backend="rpc://", set_as_current=False)
    app.conf.update(task_acks_late=True, task_default_queue="invoices")

    @app.task
    def echo(text: str) -> str:
        return text

    with mufakat.sync.connect(addresses) as mk:
        queue = mk.queue("invoices")
        queue.configure_group("late", paused=True)
        late, other = (echo.apply_async((f"for {group}",), headers={"mufakat_group": group}) for group in GROUPS)
        peeked = mk.ask("queue.peek", {"queue": "invoices"}, changes=False)
        told("celery mufakat_group", sorted(each["group"] for each in peeked["messages"]))
        with start_worker(app, perform_ping_check=False, pool="solo", queues=["invoices", "letters"]):
            told("celery with a paused group", [other.get(timeout=60), queue.stats()["ready"]])
            told("celery with a second queue", echo.apply_async(("a letter",), queue="letters").get(timeout=60))
            queue.reset_group("late")
            told("celery after the pause", late.get(timeout=60))
