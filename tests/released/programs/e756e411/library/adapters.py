"""Uses the adapters for dogpile.cache, taskiq and Celery."""

import asyncio
from typing import Any

from celery import Celery
from celery.contrib.testing.worker import start_worker
from dogpile.cache import make_region
from taskiq.api import run_receiver_task

import mufakat.celery
from mufakat.dogpile import MufakatBackend
from mufakat.taskiq import MufakatBroker, MufakatResultBackend
from tests.released.programs.shell import Shell
from tests.released.programs.told import Told


def program(shell: Shell) -> None:
    addresses, told = shell.addresses, shell.told
    caches(addresses, told)
    asyncio.run(asks_taskiq(addresses, told))
    asks_celery(addresses, told)


def caches(addresses: list[str], told: Told) -> None:
    arguments = {"addresses": ",".join(addresses), "token": None, "ttl": 3600, "lock_ttl": 30}
    region = make_region().configure("mufakat", expiration_time=60, arguments=arguments)
    loaded = []

    @region.cache_on_arguments()
    def double(number: int) -> int:
        loaded.append(number)
        return 2 * number

    told("dogpile backend", isinstance(region.backend, MufakatBackend))
    told("dogpile cache_on_arguments", [double(4), double(4), loaded])
    region.set("a", {"b": 1})
    region.set_multi({"c": b"2", "d": None})
    told("dogpile get", [region.get("a"), region.get("none") is not None])
    told("dogpile get_multi", [str(value) for value in region.get_multi(["a", "c", "d"])])
    region.delete("a")
    region.delete_multi(["c", "d"])
    told("dogpile delete", not region.get("a"))
    mutex = region.backend.get_mutex("m")
    told("dogpile get_mutex", [mutex.acquire(), mutex.locked()])
    mutex.release()


async def asks_taskiq(addresses: list[str], told: Told) -> None:
    results: Any = MufakatResultBackend(addresses, ttl=3600, token=None)
    broker = MufakatBroker(addresses, queue_name="tasks", visibility=30, prefetch=2, token=None)
    broker = broker.with_result_backend(results)

    @broker.task
    async def add(first: int, second: int) -> int:
        return first + second

    @broker.task
    async def fails() -> None:
        raise LookupError("it is not there")

    await broker.startup()
    working = asyncio.create_task(run_receiver_task(broker))
    task = await add.kicker().with_labels(delay=0.1, priority=9).kiq(1, 2)
    result = await task.wait_result(timeout=10)
    told("taskiq", [result.return_value, result.is_err, await task.is_ready()])
    result = await (await fails.kiq()).wait_result(timeout=10)
    told("taskiq error", [result.is_err, type(result.error).__name__])
    working.cancel()
    await asyncio.wait({working})
    await broker.shutdown()


def asks_celery(addresses: list[str], told: Told) -> None:
    hosts = ",".join(address.removeprefix("http://") for address in addresses)
    app = Celery("program", broker=f"mufakat://{hosts}//", backend="rpc://", set_as_current=False)
    app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, task_default_queue="celery tasks")
    app.conf.broker_transport_options = {"visibility_timeout": 30}

    @app.task
    def add(first: int, second: int) -> int:
        return first + second

    @app.task
    def fails() -> None:
        raise LookupError("it is not there")

    with start_worker(app, perform_ping_check=False, pool="solo"):
        told("celery", add.apply_async((1, 2), countdown=0.1, priority=9).get(timeout=10))
        told("celery error", type(fails.delay().get(timeout=10, propagate=False)).__name__)
        told("celery group", [add.delay(each, each).get(timeout=10) for each in range(3)])
    told("celery transport", mufakat.celery.Transport.driver_name)
