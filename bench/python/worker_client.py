"""Sends a backlog of empty jobs, or handles it and prints the worker's rate and CPU time as JSON.

python -m bench.python.worker_client SETUP URL QUEUE JOBS send|work

SETUP is a `Setup` as JSON. Each system is imported late, so that a process loads only what its users would load.
"""

import asyncio
import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from threading import Event
from time import monotonic, process_time
from typing import NamedTuple

OURS, DRAMATIQ, SAQ = SYSTEMS = ("workers", "dramatiq", "saq")
PAYLOAD_BYTES = 100
#: This share of the jobs is not measured.
WARM_UP_SHARE = 0.1
#: Concurrent sends. They only shorten the preparation.
SENDERS = 32


class Setup(NamedTuple):
    system: str
    is_async: bool
    concurrency: int
    #: The number of jobs that Dramatiq holds. 0 selects its default, which is twice the threads.
    prefetch: int = 0


class Meter:
    """Counts the jobs in memory. A system call in a job would make the threads switch more often."""

    def __init__(self, jobs: int) -> None:
        self._jobs = jobs
        self._first = max(1, round(jobs * WARM_UP_SHARE))
        self._counter = count(1)
        self._payloads: list[str] = []
        self._began_s = self._began_cpu_s = 0.0

    def add(self, payload: str) -> dict[str, float] | None:
        """Returns the figures after the last job. Raises ValueError unless each job was handled exactly once."""
        self._payloads.append(payload)
        handled = next(self._counter)
        if handled == self._first:
            self._began_s, self._began_cpu_s = monotonic(), process_time()
        if handled != self._jobs:
            return None
        seconds, cpu_s, measured = (
            monotonic() - self._began_s,
            process_time() - self._began_cpu_s,
            handled - self._first,
        )
        if sorted(self._payloads) != payloads_of(self._jobs):
            raise ValueError(f"{self._jobs} jobs were sent, but {len(set(self._payloads))} were handled.")
        return {"per_second": measured / seconds, "cpu_us": cpu_s / measured * 1e6}

    def handle(self, payload: str) -> None:
        """Ends the process after the last job. Each system would only log an error of this function."""
        try:
            figures = self.add(payload)
        except ValueError as error:
            print(error, file=sys.stderr, flush=True)
            os._exit(1)
        if figures is not None:
            print(json.dumps(figures), flush=True)
            os._exit(0)


def payloads_of(jobs: int) -> list[str]:
    return [str(number).zfill(PAYLOAD_BYTES) for number in range(jobs)]


def _ours(setup: Setup, url: str, queue: str, payloads: list[str], meter: Meter) -> None:
    import uvloop

    import mufakat.sync

    async def handle(payload: str) -> None:
        meter.handle(payload)

    async def work() -> None:
        async with mufakat.connect(url) as client:
            client.queue(queue).worker(concurrency=setup.concurrency)(handle)
            await client.run()

    if setup.is_async and not payloads:
        uvloop.run(work())
    with mufakat.sync.connect(url) as client:
        for first in range(0, len(payloads), SENDERS):
            client.queue(queue).send_many(payloads[first : first + SENDERS])
        if not payloads:
            client.queue(queue).worker(concurrency=setup.concurrency)(meter.handle)
            client.run()


def _dramatiq(setup: Setup, url: str, queue: str, payloads: list[str], meter: Meter) -> None:
    # Dramatiq reads this variable when it is imported.
    os.environ["dramatiq_queue_prefetch"] = str(setup.prefetch)  # noqa: SIM112  # its name
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker = RedisBroker(url=url)
    actor = dramatiq.actor(actor_name="handle", queue_name=queue, broker=broker)(meter.handle)
    if payloads:
        with ThreadPoolExecutor(SENDERS) as pool:
            list(pool.map(actor.send, payloads))
    else:
        broker.emit_after("process_boot")
        dramatiq.Worker(broker, worker_threads=setup.concurrency).start()
        Event().wait()


def _saq(setup: Setup, url: str, queue: str, payloads: list[str], meter: Meter) -> None:
    import uvloop
    from redis.asyncio import Redis
    from saq import Worker
    from saq.queue.redis import RedisQueue

    async def handle(_: object, *, payload: str) -> None:
        meter.handle(payload)

    async def run() -> None:
        # The defaults of redis-py and SAQ would limit the concurrent requests, and end a blocking read.
        redis = Redis.from_url(url, max_connections=4 * (setup.concurrency + SENDERS), socket_timeout=None)
        jobs = RedisQueue(redis, name=queue, max_concurrent_ops=setup.concurrency + SENDERS)
        for first in range(0, len(payloads), SENDERS):
            # With this `ttl`, no result is stored.
            batch = payloads[first : first + SENDERS]
            await asyncio.gather(*(jobs.enqueue("handle", payload=each, ttl=-1) for each in batch))
        if not payloads:
            # The worker's first sweep would abort the jobs that it is just taking. This one makes it skip that sweep.
            await jobs.sweep()
            await Worker(jobs, [("handle", handle)], concurrency=setup.concurrency).start()
        await redis.aclose()

    uvloop.run(run())


def main(setup_json: str, url: str, queue: str, jobs: str, role: str) -> None:
    setup = Setup(*json.loads(setup_json))
    run = {OURS: _ours, DRAMATIQ: _dramatiq, SAQ: _saq}[setup.system]
    run(setup, url, queue, payloads_of(int(jobs)) if role == "send" else [], Meter(int(jobs)))


if __name__ == "__main__":
    main(*sys.argv[1:])
