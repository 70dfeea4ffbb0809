"""One table: each situation of an ordinary day, for every kind of worker to which it applies."""

import re
import signal
import time
from datetime import UTC

import pytest

import mufakat.sync
from mufakat._runtime.signal_copies import COPY_SECONDS
from tests.cluster.tools import wait_until
from tests.library.workers.kinds import FRAMEWORKS, KINDS, LIBRARY, UNDECODABLE, Workers

pytestmark = [pytest.mark.cluster, pytest.mark.long]

OURS = (*LIBRARY, "command")
#: How each kind reports that SIGTERM has stopped it.
TERMINATED = {"async": 143, "sync": 143, "processes": 143, "command": 143, "celery": 0, "taskiq": 0}


def kinds(*names, at_night=()):
    marked = [pytest.param(name, marks=[pytest.mark.nightly] * (name in at_night)) for name in names]
    return pytest.mark.parametrize("workers", marked, indirect=True)


@pytest.fixture
def workers(request, node, tmp_path):
    with mufakat.sync.connect(node) as client:
        yield Workers(request.param, node, client, tmp_path)


# Bad messages


@kinds(*UNDECODABLE, at_night=["sync"])
def test_undecodable_message_becomes_a_dead_letter_with_a_reason(workers):
    bad = UNDECODABLE[workers.kind]
    workers.queue.send_many([*bad, workers.job("good")])
    # The library retries a payload of another type, because a newer worker may know it.
    deliveries = 2 if workers.kind in LIBRARY else 1
    workers.queue.configure(max_deliveries=2, retry_delay=0.01)

    with workers.start(concurrency=1):
        workers.wait_for_stats(dead=len(bad), acknowledged_total=1)

    assert workers.events() == {"start good": 1, "end good": 1}
    letters = sorted(workers.messages("dead"), key=lambda each: int(each["msg_id"]))
    for letter, payload in zip(letters, bad, strict=True):
        assert (letter["payload"], letter["deliveries"]) == (payload, deliveries)
        assert re.search("cannot be decoded|does not match the type|is not a Celery task", letter["failed"]["reason"])


@kinds(*FRAMEWORKS)
def test_unknown_task_waits_for_a_newer_worker(workers):
    workers.send("new", task="newer")
    workers.send("good")

    with workers.start() as older:
        workers.wait_for("end good")
        (waiting,) = wait_until(lambda: workers.messages("delayed"))
        older.stop()
        older.wait(30)
    with workers.start(tasks=("job", "newer")):
        workers.wait_for_stats(60, acknowledged_total=2)

    assert waiting["failed"]["reason"] == "the worker does not know the task 'newer'"
    assert workers.events()["end new"] == 1


@kinds(*KINDS, "celery threads", at_night=["sync", *FRAMEWORKS, "celery threads"])
def test_job_that_calls_sys_exit_fails_alone(workers):
    """taskiq catches `SystemExit`, and stores it as the result of the task like any other error."""
    workers.queue.configure(max_deliveries=1)
    workers.send("good", "wait")

    with workers.start() as worker:
        workers.wait_for("start good")
        workers.send("bad", "exit")
        workers.wait_for_stats(**{"acknowledged_total" if workers.kind == "taskiq" else "dead": 1})
        workers.let_jobs_finish()
        workers.wait_for_stats(in_flight=0)
        if workers.kind in LIBRARY:
            workers.send("later")
            workers.wait_for("end later")
            assert "SystemExit: 2" in worker.output()

    assert {"start good": 1, "end good": 1, "start bad": 1}.items() <= workers.events().items()
    if workers.kind != "taskiq":
        (letter,) = workers.messages("dead")
        assert re.search(r"SystemExit: 2|exit ?code 2|SystemExit\(2\)", letter["failed"]["reason"])


# Deploys


@kinds(*KINDS, at_night=FRAMEWORKS)
@pytest.mark.nightly_except("async", "command")
def test_running_job_finishes_after_sigterm(workers):
    workers.send("running", "wait")

    with workers.start() as worker:
        workers.wait_for("start running")
        worker.stop()
        wait_until(lambda: re.search("is stopping|Warm shutdown|Waiting for 1 running", worker.output()))
        workers.send("later")
        workers.let_jobs_finish()

        assert worker.wait(30) == TERMINATED[workers.kind]

    assert workers.events() == {"start running": 1, "end running": 1}
    assert workers.queue.stats()["acknowledged_total"] == 1
    assert [each["deliveries"] for each in workers.messages("ready")] == [0]
    assert "Traceback" not in worker.output()


@kinds(*OURS, "taskiq", at_night=["taskiq"])
@pytest.mark.nightly_except("async", "command")
def test_job_that_outlasts_the_drain_time_is_requeued_and_uses_no_attempt(workers):
    """Celery has no such limit."""
    workers.send("endless", "wait")

    with workers.start(drain=0.1, visibility=3_600) as worker:
        workers.wait_for("start endless")
        worker.stop()

        assert worker.wait(30) == TERMINATED[workers.kind]

    (message,) = wait_until(lambda: workers.messages("ready"))
    assert message["deliveries"] == 0


@kinds(*OURS, at_night=["sync", "command"])
def test_second_sigterm_ends_the_drain(workers):
    workers.send("endless", "wait")

    with workers.start(drain=3_600) as worker:
        workers.wait_for("start endless")
        worker.stop()
        wait_until(lambda: "is stopping" in worker.output())
        time.sleep(COPY_SECONDS)
        worker.stop()

        assert worker.wait(30) == (-signal.SIGTERM if workers.kind in LIBRARY else 143)


@kinds(*OURS, at_night=["sync"])
def test_copy_of_sigterm_does_not_end_the_drain(workers):
    """A wrapper such as `timeout` forwards a signal that its child has also received."""
    workers.send("good", "wait")

    with workers.start(drain=3_600) as worker:
        workers.wait_for("start good")
        worker.stop()
        wait_until(lambda: "is stopping" in worker.output())
        worker.stop()
        workers.let_jobs_finish()

        assert (worker.wait(30), workers.queue.stats()["acknowledged_total"]) == (143, 1)


@kinds(*KINDS, at_night=KINDS)
def test_500_jobs_with_ten_bad_messages_pass_through_five_deploys(workers):
    workers.queue.configure(max_deliveries=2)
    bad = UNDECODABLE.get(workers.kind, [])[:6]
    if workers.kind in FRAMEWORKS:
        bad += [workers.job(f"bad-{number}", task="unknown") for number in range(2)]
    # taskiq acknowledges a task that has failed.
    fails = {"task": "unknown"} if workers.kind == "taskiq" else {"does": "raise"}
    bad += [workers.job(f"bad-{number}", **fails) for number in range(len(bad), 10)]
    payloads = [workers.job(f"good-{number}", "pause") for number in range(500)]
    for number, payload in enumerate(bad):
        payloads.insert(50 * number, payload)

    def succeeded():
        return {event: count for event, count in workers.events().items() if event.startswith("end")}

    for deploy in range(5):
        # A part of the jobs arrives for each worker, so that a fast worker cannot finish before the last deploy.
        workers.queue.send_many(payloads[102 * deploy : 102 * (deploy + 1)])
        with workers.start(concurrency=4) as worker:
            wait_until(lambda least=100 * deploy + 20: len(succeeded()) >= least)
            worker.stop()
            assert worker.wait(30) == TERMINATED[workers.kind]
        assert workers.queue.stats()["in_flight"] == 0
    with workers.start(concurrency=4):
        workers.wait_for_stats(60, acknowledged_total=500, dead=10)

    assert succeeded() == {f"end good-{number}": 1 for number in range(500)}
    assert sum(count for event, count in workers.events().items() if event.startswith("start good")) == 500
    assert [each["payload"] for each in workers.messages("dead")] == bad
    assert all(each["failed"]["reason"] for each in workers.messages("dead"))


# Blocking calls


@pytest.mark.nightly
@pytest.mark.parametrize("does", ["block", "block after a pause"])
@kinds("async", "taskiq")
def test_jobs_that_block_the_event_loop_run_once(workers, does):
    """Together they block for more than three visibility timeouts. The other kinds run no job in their loop."""
    workers.queue.send_many(workers.job(str(number), does) for number in range(20))

    with workers.start(concurrency=20, visibility=3) as worker:
        workers.wait_for_stats(60, acknowledged_total=20)

    assert workers.events() == {f"{event} {number}": 1 for event in ("start", "end") for number in range(20)}
    assert workers.queue.stats()["redelivered_total"] == 0
    (warning,) = re.findall(".*blocks the event loop.*", worker.output())
    assert "async_job" in warning and "mufakat.to_thread" in warning


# Schedules


@kinds(*OURS, at_night=["sync"])
def test_scheduled_job_knows_its_schedule_and_its_due_time(workers):
    """A schedule cannot send the messages of Celery and taskiq, which have schedulers of their own."""
    name = f"daily é {workers.queue.name}"
    due = workers.queue.schedule(name, every=1, payload=workers.job("report", "tell its schedule"))

    with workers.start():
        workers.wait_for(f"{name} {due.astimezone(UTC).isoformat()}")
    workers.queue.unschedule(name)
