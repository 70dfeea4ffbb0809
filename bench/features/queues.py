"""The features of the queues. An SQS request has at most ten messages, and a Celery request has one."""

import asyncio
from base64 import b64decode
from inspect import isawaitable
from operator import attrgetter
from queue import SimpleQueue

from .feature import BYTES, FEW_ITEMS, ITEMS, Feature, paged, size_of

SQS_BATCH_MAX = 10
#: The number of jobs that each kind of worker runs at once.
CONCURRENCY = 8
#: The payloads of the jobs that the workers have run.
HANDLED: SimpleQueue[str] = SimpleQueue()
JOBS = ITEMS._replace(large=170)
LATER_SECONDS = 700

text, names = attrgetter("text"), attrgetter("names")


def count(state):
    return lambda c: c.ask("queue.stats", queue=c.name)[state]


def zero(c):
    return 0


def one(c):
    return 1


def batch(c, **fields):
    return [{"payload": name, **fields} for name in c.names]


def send_text(c):
    c.ask("queue.push", queue=c.name, payload=c.text)


def send_all(c):
    return c.ask("queue.enq_batch", queue=c.name, messages=batch(c))["msg_ids"]


def send_to_each(c):
    c.ask("queue.enq_batch", messages=[{"payload": name, "queue": name} for name in c.names])


def send_in_groups(c):
    c.ask("queue.enq_batch", queue=c.name, messages=[{"payload": name, "group": name} for name in c.names])


def make_dead(c):
    send_all(c)
    c.ask("queue.config", queue=c.name, max_deliveries=1)
    c.ask("queue.deq", queue=c.name, max=c.size, visibility=0.001)
    while count("dead")(c) < c.size:
        c.ask("queue.deq", queue=c.name, wait=0.01)


def schedule_each(c):
    for name in c.names:
        c.ask("queue.schedule", name=name, queue=c.name, payload=1, every=LATER_SECONDS)


def has_text(c):
    """Celery puts the text into an envelope."""
    payload = c.ask("queue.deq", queue=c.name)["payload"]
    return c.text in (payload if isinstance(payload, str) else b64decode(payload["body"]).decode())


def receipts(messages):
    return [{"msg_id": each["msg_id"], "receipt": each["receipt"]} for each in messages]


def tens(items):
    return [[*enumerate(items[at : at + SQS_BATCH_MAX])] for at in range(0, len(items), SQS_BATCH_MAX)]


def settling(name, operation, method, effect, *, word="", sqs=None, **fields):
    """Returns the feature of receiving one message and then calling `operation`. Its state must be `effect`."""

    def api(api, c):
        message = yield api("queue.deq", queue=c.name)
        yield api(operation, **receipts([message])[0], **fields)
        return message["payload"]

    def library(mk, c):
        message = yield mk.queue(c.name).take()
        yield getattr(message, method)(**fields)
        return message.payload

    def command(run, c):
        receipt, payload = run("queue", "receive", c.name).split(maxsplit=1)
        run("queue", *word.split(), receipt)
        return payload

    def by_sqs(client, c):
        (message,) = client("receive_message", c.name)["Messages"]
        client(sqs[0], c.name, ReceiptHandle=message["ReceiptHandle"], **sqs[1])
        return message["Body"]

    ways = {"api": api, "library": library, "command": word and command, "sqs": sqs and by_sqs}
    return Feature(f"queue: receive, {name}", BYTES, lambda c: effect, send_text, states, **ways)


def states(c):
    stats = c.ask("queue.stats", queue=c.name)
    return [state for state in ("ready", "in_flight", "delayed", "dead") if stats[state]]


def drain(api, c, at_once=1000, **source):
    payloads: list[str] = []
    while len(payloads) < c.size:
        messages = (yield api("queue.deq", max=at_once, **source))["messages"]
        yield api("queue.ack", messages=receipts(messages))
        payloads += (each["payload"] for each in messages)
    return sorted(payloads)


def drain_by_library(queues, c):
    payloads: list[str] = []
    while len(payloads) < c.size:
        messages = yield queues.take_many(c.size)
        yield queues.ack_many(messages)
        payloads += (each.payload for each in messages)
    return sorted(payloads)


def drain_by_sqs(sqs, c):
    payloads: list[str] = []
    while len(payloads) < c.size:
        messages = sqs("receive_message", c.name, MaxNumberOfMessages=SQS_BATCH_MAX)["Messages"]
        entries = [{"Id": str(id), "ReceiptHandle": each["ReceiptHandle"]} for id, each in enumerate(messages)]
        sqs("delete_message_batch", c.name, Entries=entries)
        payloads += (each["Body"] for each in messages)
    return sorted(payloads)


def send_by_sqs(sqs, c):
    for part in tens(c.names):
        sqs("send_message_batch", c.name, Entries=[{"Id": str(id), "MessageBody": name} for id, name in part])


def send_lines(run, c):
    return run("queue", "send", "--lines", "--text", c.name, "-", stdin="\n".join(c.names))


def send_tasks(app, c, queue):
    for name in c.names:
        app.send_task("handle", [name], queue=queue)


def jobs(api, c):
    yield api("queue.enq_batch", queue=c.name, messages=batch(c))
    return (yield from drain(api, c, CONCURRENCY, queue=c.name))


def handled(sending, c):
    """Waits until a worker has run all jobs. The async worker needs the event loop meanwhile."""
    yield sending

    def wait():
        return sorted(HANDLED.get() for _ in c.names)

    return (yield asyncio.to_thread(wait) if isawaitable(sending) else wait())


def jobs_by_command(run, c):
    send_lines(run, c)
    return sorted(run("queue", "run", "--idle", 0.001, "--concurrency", CONCURRENCY, c.name, "--", "awk", 1).split())


def moved(c):
    """A move continues in the background."""
    while (move := c.ask("queue.moves", queue=c.name)["moves"][0])["state"] == "running":
        pass
    return move["moved"]


def create(c):
    c.ask("queue.config", queue=c.name, visibility=30)


FEATURES = (
    Feature(
        "queue: send", BYTES, lambda c: True, create, has_text,
        api=lambda api, c: api("queue.push", queue=c.name, payload=c.text),
        library=lambda mk, c: mk.queue(c.name).send(c.text),
        command=lambda run, c: run("queue", "send", c.name, "-", stdin=c.text),
        sqs=lambda sqs, c: sqs("send_message", c.name, MessageBody=c.text),
        celery=lambda app, c: app.send_task("handle", [c.text], queue=c.name),
    ),
    Feature(
        "queue: send with a delay and headers", BYTES, one, create, count("delayed"),
        api=lambda api, c: api("queue.push", queue=c.name, payload=c.text, delay=LATER_SECONDS, headers={"a": "b"}),
        library=lambda mk, c: mk.queue(c.name).send(c.text, delay=LATER_SECONDS, headers={"a": "b"}),
        command=lambda run, c: run(
            "queue", "send", c.name, "-", "--delay", LATER_SECONDS, "--header=a=b", stdin=c.text
        ),
        sqs=lambda sqs, c: sqs(
            "send_message", c.name, MessageBody=c.text, DelaySeconds=LATER_SECONDS,
            MessageAttributes={"a": {"DataType": "String", "StringValue": "b"}},
        ),
        celery=lambda app, c: app.send_task(
            "handle", [c.text], queue=c.name, countdown=LATER_SECONDS, headers={"a": "b"}
        ),
    ),
    Feature(
        "queue: send once, in a group", BYTES, lambda c: True, create, has_text,
        api=lambda api, c: api("queue.push", queue=c.name, payload=c.text, group="g", dedup_id="d"),
        library=lambda mk, c: mk.queue(c.name).send(c.text, group="g", dedup_id="d"),
        command=lambda run, c: run("queue", "send", c.name, "-", "--group=g", "--once=d", stdin=c.text),
    ),
    Feature(
        "queue: send many", ITEMS, size_of, create, count("ready"),
        api=lambda api, c: api("queue.enq_batch", queue=c.name, messages=batch(c)),
        library=lambda mk, c: mk.queue(c.name).send_many(c.names),
        command=send_lines,
        sqs=send_by_sqs,
    ),
    settling("ack", "queue.ack", "ack", [], word="ack", sqs=("delete_message", {})),
    settling(
        "nack", "queue.nack", "nack", ["delayed"], word=f"nack --delay {LATER_SECONDS}", delay=LATER_SECONDS,
    ),
    settling(
        "extend", "queue.extend", "extend", ["in_flight"], visibility=LATER_SECONDS,
        sqs=("change_message_visibility", {"VisibilityTimeout": LATER_SECONDS}),
    ),
    settling("reject", "queue.reject", "reject", ["dead"], reason="no"),
    Feature(
        "queue: receive many, ack", ITEMS, names, send_all,
        api=lambda api, c: drain(api, c, queue=c.name),
        library=lambda mk, c: drain_by_library(mk.queue(c.name), c),
        command=lambda run, c: sorted(run("queue", "receive", c.name, "--ack", "--max", c.size).split()),
        sqs=drain_by_sqs,
    ),
    Feature(
        "queue: receive from many queues", FEW_ITEMS, names, send_to_each,
        api=lambda api, c: drain(api, c, prefix=c.name),
        library=lambda mk, c: drain_by_library(mk.queues(prefix=c.name), c),
        command=lambda run, c: sorted({*run("queue", "receive", f"--prefix={c.name}", "--ack", "--max=99").split()}),
    ),
    Feature(
        "queue: send and run jobs", JOBS, names,
        api=jobs,
        library=lambda mk, c: handled(mk.queue(mk.name).send_many(c.names), c),
        command=jobs_by_command,
        celery=lambda app, c: handled(send_tasks(app, c, "celery"), c),
    ),
    Feature(
        "queue: cancel", ITEMS, zero, send_all, count("ready"),
        api=lambda api, c: api("queue.cancel", msg_ids=c.prepared),
        library=lambda mk, c: mk.queue(c.name).cancel(*c.prepared),
        command=lambda run, c: run("queue", "cancel", *c.prepared),
    ),
    Feature(
        "queue: purge", ITEMS, zero, send_all, count("ready"),
        api=lambda api, c: api("queue.purge", queue=c.name),
        library=lambda mk, c: mk.queue(c.name).purge(),
        command=lambda run, c: run("queue", "purge", c.name, "--yes"),
        sqs=lambda sqs, c: sqs("purge_queue", c.name),
    ),
    Feature(
        "queue: delete", ITEMS, lambda c: [], send_all, lambda c: c.ask("queue.list", prefix=c.name)["queues"],
        api=lambda api, c: api("queue.delete", queue=c.name),
        library=lambda mk, c: mk.queue(c.name).delete(),
        command=lambda run, c: run("queue", "delete", c.name, "--yes"),
        sqs=lambda sqs, c: sqs("delete_queue", c.name),
    ),
    Feature(
        "queue: start a move", ITEMS, size_of, send_all, moved,
        api=lambda api, c: api("queue.move", queue=c.name, to=f"{c.name}-to"),
        library=lambda mk, c: mk.queue(c.name).move(f"{c.name}-to"),
        command=lambda run, c: run("queue", "move", c.name, f"{c.name}-to"),
    ),
    Feature(
        "queue: redrive", ITEMS, size_of, make_dead, count("ready"),
        api=lambda api, c: api("queue.redrive", queue=c.name),
        library=lambda mk, c: mk.queue(c.name).dead.redrive(),
        command=lambda run, c: run("queue", "redrive", c.name),
    ),
    Feature(
        "queue: list dead letters", ITEMS, size_of, make_dead, is_read=True,
        api=lambda api, c: len((
            yield from paged(api, "queue.peek", "messages", queue=c.name, state="dead", limit=100)
        )),
        library=lambda mk, c: len((yield mk.queue(c.name).dead.list(c.size))),
        command=lambda run, c: run.rows("queue", "peek", c.name, "--state", "dead"),
    ),
    Feature(
        "queue: configure", ITEMS, lambda c: 77, send_all,
        lambda c: c.ask("queue.stats", queue=c.name)["settings"]["visibility"],
        api=lambda api, c: api("queue.config", queue=c.name, visibility=77),
        library=lambda mk, c: mk.queue(c.name).configure(visibility=77),
        command=lambda run, c: run("queue", "set", c.name, "visibility=77"),
        sqs=lambda sqs, c: sqs("set_queue_attributes", c.name, Attributes={"VisibilityTimeout": "77"}),
    ),
    Feature(
        "queue: statistics", ITEMS, size_of, send_all, is_read=True,
        api=lambda api, c: (yield api("queue.stats", queue=c.name))["ready"],
        library=lambda mk, c: (yield mk.queue(c.name).stats())["ready"],
        command=lambda run, c: run.json("queue", "stats", c.name)["ready"],
        sqs=lambda sqs, c: int(
            sqs("get_queue_attributes", c.name, AttributeNames=["All"])["Attributes"]["ApproximateNumberOfMessages"]
        ),
    ),
    Feature(
        "queue: largest groups", ITEMS, size_of, send_in_groups, is_read=True,
        api=lambda api, c: len((yield api("queue.groups", queue=c.name, limit=c.size))["groups"]),
        library=lambda mk, c: len((yield mk.queue(c.name).largest_groups(c.size))),
        command=lambda run, c: run.rows("queue", "groups", c.name, "--top", c.size),
    ),
    Feature(
        "queue: list queues", ITEMS, size_of, send_to_each, is_read=True,
        api=lambda api, c: len((yield from paged(api, "queue.list", "queues", prefix=c.name, limit=1000))),
        command=lambda run, c: run.rows("queue", "list", "--prefix", c.name),
        sqs=lambda sqs, c: len(sqs.client.list_queues(QueueNamePrefix=c.name)["QueueUrls"]),
    ),
    Feature(
        "queue: schedule", BYTES._replace(large=19_000), one,
        effect=lambda c: len(c.ask("queue.schedules", prefix=c.name)["schedules"]),
        api=lambda api, c: api("queue.schedule", name=c.name, queue=c.name, payload=c.text, cron="7 3 * * *"),
        library=lambda mk, c: mk.queue(c.name).schedule(c.name, payload=c.text, cron="7 3 * * *"),
        command=lambda run, c: run("queue", "schedule", c.name, c.name, "-", "--cron", "7 3 * * *", stdin=c.text),
    ),
    Feature(
        "queue: list schedules", FEW_ITEMS, size_of, schedule_each, is_read=True,
        api=lambda api, c: len((yield api("queue.schedules", prefix=c.name))["schedules"]),
        library=lambda mk, c: len((yield mk.queue(c.name).schedules())),
        command=lambda run, c: run.rows("queue", "schedules", "--prefix", c.name),
    ),
)  # fmt: skip
