"""Runs a Celery task with the default settings, and stores a result of taskiq and a value of dogpile.cache."""

import asyncio

from celery import Celery
from celery.contrib.testing.worker import start_worker
from dogpile.cache import make_region
from taskiq import TaskiqResult

import mufakat.celery
import mufakat.sync
from mufakat.taskiq import MufakatResultBackend
from tests.released.programs.shell import Shell


def program(shell: Shell) -> None:
    with mufakat.sync.connect(shell.addresses) as mk:
        shell.told("a result of taskiq", asyncio.run(stores_a_result(shell.addresses)))
        make_region().configure("mufakat", arguments={"addresses": shell.addresses}).set("kept-or-not dogpile", 1)
        lines = mk.ask("cache.lines", {"contains": "kept-or-not"}, changes=False)["lines"]
        shell.told("evictable", {each["key"].split()[-1]: each["evictable"] for each in lines})
        asks_celery(mk, shell)


async def stores_a_result(addresses: list[str]) -> str:
    backend = MufakatResultBackend(addresses)
    await backend.startup()
    await backend.set_result("kept-or-not taskiq", TaskiqResult(is_err=False, return_value=b"\xff", execution_time=0))
    result = await backend.get_result("kept-or-not taskiq")
    await backend.shutdown()
    return repr(result.return_value)


def asks_celery(mk: mufakat.sync.Client, shell: Shell) -> None:
    """A task stays in its queue while it runs."""
    hosts = ",".join(address.removeprefix("http://") for address in shell.addresses)
    app = Celery("program", broker=f"mufakat://{hosts}//", backend="rpc://", set_as_current=False)
    app.conf.update(task_default_queue="defaults")

    @app.task
    def count_running() -> int:
        return mk.queue("defaults").stats()["in_flight"]

    with start_worker(app, perform_ping_check=False, pool="solo"):
        shell.told("the messages in flight during a task", count_running.delay().get(timeout=60))
