"""A worker or a producer of jobs. An `http://` URL selects our own workers, and any other URL is a Celery broker.
The fragment of that URL, such as `#defaults`, selects one of `CELERY_MODES`. For our workers, `#2,1000` means two
child processes, and jobs that add 1,000 numbers.

    python -m bench.python.job_client URL QUEUES RECORDS work
    python -m bench.python.job_client URL QUEUES RECORDS send|pace FIRST END

QUEUES is a `Queues` as JSON. A producer sends to the queues in turn, and prints the time before each send call as
JSON. With `pace`, it sends only while the worker is idle.
"""

import json
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from itertools import cycle
from pathlib import Path
from time import monotonic
from typing import NamedTuple

import mufakat.sync
from bench.python.records import recording_handler, wait_handled

#: Concurrent handlers of a worker. This is the default of `Queue.worker`.
CONCURRENCY = 8
PAYLOAD_BYTES = 100
#: The pause after a paced job, in which the worker acknowledges it and becomes idle.
PAUSE_SECONDS = 0.01

_LATE = {"task_acks_late": True, "task_reject_on_worker_lost": True}
#: Our transport treats Celery's default multiplier of 4 as 1, so 5 comes closest to the prefetching of other brokers.
CELERY_MODES = {"": _LATE, "defaults": {}, "prefetch": {**_LATE, "worker_prefetch_multiplier": 5}}

#: A function for each queue that sends one job, and a function that runs the worker.
Roles = tuple[Iterable[Callable[[str], object]], Callable[[], None]]


class Queues(NamedTuple):
    """The queues of one worker."""

    prefix: str
    width: int = 1
    #: True if our worker names the prefix instead of each queue.
    by_prefix: bool = False

    @property
    def names(self) -> list[str]:
        return [f"{self.prefix}{number}" for number in range(self.width)]


_handler_of_child = cache(recording_handler)


def _compute(records: Path, additions: int, payload: str) -> None:
    _handler_of_child(records)(payload)
    sum(range(additions))


@contextmanager
def _library(url: str, queues: Queues, records: Path) -> Iterator[Roles]:
    url, _, mode = url.partition("#")
    handle = recording_handler(records)
    with mufakat.sync.connect(url) as client:
        each = [client.queue(name) for name in queues.names]
        if mode:
            processes, additions = map(int, mode.split(","))
            each[0].worker(concurrency=processes, processes=True)(partial(_compute, records, additions))
        elif queues.by_prefix:
            client.queues(prefix=queues.prefix).worker(concurrency=CONCURRENCY)(handle)
        else:
            (each[0] if queues.width == 1 else client.queues(queues.names)).worker(concurrency=CONCURRENCY)(handle)
        yield [queue.send for queue in each], client.run


@contextmanager
def _celery(url: str, queues: Queues, records: Path) -> Iterator[Roles]:
    # Imported here, so that each process loads only the code that its users would load.
    from celery import Celery
    from kombu import Exchange, Queue

    url, _, mode = url.partition("#")
    app, is_rabbitmq = Celery("bench", broker=url), url.startswith("amqp:")
    # Celery detects quorum queues, and then sets its prefetch limit per consumer, as these queues require.
    arguments = {"x-queue-type": "quorum"} if is_rabbitmq else None
    app.conf.update(
        task_queues=[Queue(name, Exchange(name), name, queue_arguments=arguments) for name in queues.names],
        task_default_queue=queues.names[0],
        task_ignore_result=True,
        worker_enable_remote_control=False,
        **CELERY_MODES[mode],
    )
    if is_rabbitmq:
        app.conf.update(broker_transport_options={"confirm_publish": True})
    else:
        # The import registers the transport for `mufakat://`.
        import mufakat.celery  # noqa: F401
    # `prefork` is the default pool. With `threads`, some versions delay acknowledgements until the event loop wakes.
    worker = ["worker", "--pool=prefork", f"--concurrency={CONCURRENCY}"]
    worker += ["--without-gossip", "--without-mingle", "--without-heartbeat"]
    task = app.task(name="handle")(recording_handler(records))

    def send(name: str, payload: str) -> None:
        task.apply_async((payload,), queue=name)

    def declared_senders() -> Iterator[Callable[[str], object]]:
        with app.producer_or_acquire() as producer:
            for name in queues.names:
                # The first send would declare the queue, which is not part of the measurement.
                producer.maybe_declare(app.amqp.queues[name])
                yield partial(send, name)

    yield declared_senders(), partial(app.worker_main, worker)
    if is_rabbitmq:
        with app.producer_or_acquire() as producer:
            # py-amqp sets this flag in the first publish that waits for a confirm. It has no public equivalent.
            if not producer.channel._confirm_selected:
                raise ValueError("The producer did not use publisher confirms.")


def payload_of(number: int) -> str:
    return str(number).zfill(PAYLOAD_BYTES)


def main(url: str, queues: str, records: str, role: str, first: str = "0", end: str = "0") -> None:
    connect, path = _library if url.startswith("http:") else _celery, Path(records)
    sent_s = []
    with connect(url, Queues(*json.loads(queues)), path) as (senders, work):
        if role == "work":
            work()
        for number, send in zip(range(int(first), int(end)), cycle(list(senders))):
            payload = payload_of(number)
            sent_s.append(monotonic())
            send(payload)
            if role == "pace":
                wait_handled(path, number + 1, PAUSE_SECONDS)
    print(json.dumps(sent_s))


if __name__ == "__main__":
    main(*sys.argv[1:])
