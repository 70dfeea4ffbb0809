"""A worker or a producer of jobs. An `http://` URL selects our own workers, and any other URL is a Celery broker.

    python -m bench.python.job_client URL QUEUE RECORDS work
    python -m bench.python.job_client URL QUEUE RECORDS send|pace FIRST END

A producer prints the time before each send call as JSON. With `pace`, it sends only while the worker is idle.
"""

import json
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from time import monotonic

import mufakat.sync
from bench.python.records import recording_handler, wait_handled

#: Concurrent handlers of a worker. This is the default of `Queue.worker`.
CONCURRENCY = 8
PAYLOAD_BYTES = 100
#: The pause after a paced job, in which the worker acknowledges it and becomes idle.
PAUSE_SECONDS = 0.01

#: A function that sends one job, and a function that runs the worker.
Roles = tuple[Callable[[str], object], Callable[[], None]]


@contextmanager
def _library(url: str, name: str, handle: Callable[[str], None]) -> Iterator[Roles]:
    with mufakat.sync.connect(url) as client:
        queue = client.queue(name)
        queue.worker(concurrency=CONCURRENCY)(handle)
        yield queue.send, client.run


@contextmanager
def _celery(url: str, name: str, handle: Callable[[str], None]) -> Iterator[Roles]:
    # Imported here, so that each process loads only the code that its users would load.
    from celery import Celery

    app, is_rabbitmq = Celery("bench", broker=url), url.startswith("amqp:")
    app.conf.update(
        task_default_queue=name,
        task_acks_late=True,
        task_reject_on_worker_lost=True,
        task_ignore_result=True,
        worker_enable_remote_control=False,
    )
    if is_rabbitmq:
        # Celery detects the quorum queue, and then sets its prefetch limit per consumer, as these queues require.
        app.conf.update(task_default_queue_type="quorum", broker_transport_options={"confirm_publish": True})
    else:
        # The import registers the transport for `mufakat://`.
        import mufakat.celery  # noqa: F401
    # `prefork` is the default pool. With `threads`, some versions delay acknowledgements until the event loop wakes.
    worker = ["worker", "--pool=prefork", f"--concurrency={CONCURRENCY}"]
    worker += ["--without-gossip", "--without-mingle", "--without-heartbeat"]
    yield app.task(name="handle")(handle).delay, partial(app.worker_main, worker)
    if is_rabbitmq:
        with app.producer_or_acquire() as producer:
            # py-amqp sets this flag in the first publish that waits for a confirm. It has no public equivalent.
            if not producer.channel._confirm_selected:
                raise ValueError("The producer did not use publisher confirms.")


def main(url: str, queue: str, records: str, role: str, first: str = "0", end: str = "0") -> None:
    connect, path = _library if url.startswith("http:") else _celery, Path(records)
    sent_s = []
    with connect(url, queue, recording_handler(path)) as (send, work):
        if role == "work":
            work()
        for number in range(int(first), int(end)):
            payload = str(number).zfill(PAYLOAD_BYTES)
            sent_s.append(monotonic())
            send(payload)
            if role == "pace":
                wait_handled(path, number + 1, PAUSE_SECONDS)
    print(json.dumps(sent_s))


if __name__ == "__main__":
    main(*sys.argv[1:])
