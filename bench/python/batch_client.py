"""A worker, or a program that waits for its jobs and prints the times as JSON. An `http://` URL selects our library,
and a `redis://` URL selects Celery with that broker and result store.

    python -m bench.python.batch_client SETUP URL QUEUE work
    python -m bench.python.batch_client SETUP URL QUEUE ask MEMBERS BATCHES SUBMITS

SETUP is a `Setup` as JSON. Each member returns its number, and the final job returns their sum.
"""

import json
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from statistics import median
from time import monotonic
from typing import NamedTuple

TIMEOUT_SECONDS = 120


class Setup(NamedTuple):
    concurrency: int
    #: Celery's pool. Our worker uses threads.
    pool: str = ""


class Roles(NamedTuple):
    work: Callable[[], None]
    #: Runs one job, and returns its result.
    submit: Callable[[int], int]
    #: Runs a batch of so many members, and returns the result of its final job.
    fan_out: Callable[[int], int]


def echo(number: int) -> int:
    return number


def add_up(numbers: Iterable[int]) -> int:
    return sum(numbers)


@contextmanager
def _ours(setup: Setup, url: str, queue: str) -> Iterator[Roles]:
    import mufakat.sync

    with mufakat.sync.connect(url) as client:
        members, finals = client.queue(queue), client.queue(f"{queue}-final")

        def work() -> None:
            members.worker(concurrency=setup.concurrency)(echo)
            finals.worker(concurrency=1)(lambda _: add_up(client.current_batch().results()))
            client.run()

        def fan_out(count: int) -> int:
            with client.batch(then=finals.draft(None)) as batch:
                batch.send_many(members, range(count))
            return batch.finals()[0].result(type=int, timeout=TIMEOUT_SECONDS)

        yield Roles(work, lambda number: members.submit(number).result(type=int, timeout=TIMEOUT_SECONDS), fan_out)


@contextmanager
def _celery(setup: Setup, url: str, queue: str) -> Iterator[Roles]:
    from celery import Celery, chord

    app = Celery("bench", broker=url, backend=url)
    app.conf.update(task_default_queue=queue, worker_enable_remote_control=False)
    member, final = app.task(name="member")(echo), app.task(name="final")(add_up)
    worker = ["worker", f"--pool={setup.pool}", f"--concurrency={setup.concurrency}"]
    worker += ["--without-gossip", "--without-mingle", "--without-heartbeat"]
    yield Roles(
        lambda: app.worker_main(worker),
        lambda number: member.delay(number).get(TIMEOUT_SECONDS),
        lambda count: chord(map(member.s, range(count)))(final.s()).get(TIMEOUT_SECONDS),
    )


def _median_ms(run: Callable[[int], int], argument: int, expected: int, count: int) -> float:
    """The first run is not measured, because it waits for the start of the worker."""
    times_ms = []
    for _ in range(count + 1):
        began_s = monotonic()
        if (result := run(argument)) != expected:
            raise ValueError(f"The result is {result}, but must be {expected}.")
        times_ms.append((monotonic() - began_s) * 1000)
    return median(times_ms[1:])


def main(setup: str, url: str, queue: str, role: str, *counts: str) -> None:
    with (_ours if url.startswith("http:") else _celery)(Setup(*json.loads(setup)), url, queue) as roles:
        if role == "work":
            return roles.work()
        members, batches, submits = map(int, counts)
        submit_ms = _median_ms(roles.submit, 7, 7, submits)
        print(json.dumps([_median_ms(roles.fan_out, members, sum(range(members)), batches), submit_ms]))


if __name__ == "__main__":
    main(*sys.argv[1:])
