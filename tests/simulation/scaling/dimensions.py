"""The table of scaling laws. Each row adds items of one kind, and repeats one operation beside them."""

import asyncio

from tests.services.protocols.redis.tools import said
from tests.simulation.scaling.meter import Dimension

HOUR = 3_600
#: The time for a request to reach its node and begin to wait.
ARRIVAL_SECONDS = 0.003


def named(number):
    """All names have the same length, so that they take the same space in the log."""
    return f"name{number:05}"


async def nothing(clients, number):
    pass


async def next_of(events):
    while not events:  # noqa: ASYNC110 - the time is simulated
        await asyncio.sleep(0.0002)
    return events.pop()["data"]


# Queues


async def acknowledge(clients, message):
    await clients.ask("queue.ack", msg_id=message["msg_id"], receipt=message["receipt"])


async def job(clients, size, queue="jobs", **more):
    """Sends a message while a consumer waits for it, and acknowledges it."""
    taking = asyncio.ensure_future(clients.ask("queue.deq", queue=queue, wait=10))
    await asyncio.sleep(ARRIVAL_SECONDS)
    await clients.ask("queue.push", queue=queue, payload=1, **more)
    await acknowledge(clients, await taking)


async def add_queue(clients, number):
    await clients.ask("queue.push", queue=named(number), payload=1)


async def add_idle_queue(clients, number):
    await add_queue(clients, number)
    await clients.ask("queue.pop", queue=named(number))


async def replace_idle_queue(clients, size):
    await clients.ask("admin.set_limits", group="queue", limits={"queues_max": size})
    await job(clients, size, clients.new_name())


async def add_subscription(clients, number):
    clients.subscribe("queue.consume", queue=named(number))


async def add_subscription_of_one_queue(clients, number):
    clients.kept[number] = clients.subscribe("queue.consume", queue="jobs")


async def job_for_a_subscription(clients, size):
    """The subscriptions take turns in the order of their start."""
    await clients.ask("queue.push", queue="jobs", payload=1)
    await acknowledge(clients, await next_of(clients.kept.pop(min(clients.kept))))


async def add_backlog(clients, number):
    """One queue of three is paused, and one is empty."""
    await clients.ask("queue.enq_batch", queue=named(number), messages=[{"payload": 1}] * 30)
    if number % 3 == 1:
        await clients.ask("queue.config", queue=named(number), paused=True)
    elif number % 3 == 2:
        await clients.ask("queue.purge", queue=named(number))


async def job_of_a_prefix(clients, size):
    await acknowledge(clients, await clients.ask("queue.deq", prefix="name"))


async def job_of_a_list(clients, size):
    """The first, unmeasured job of each size starts the subscription."""
    if size not in clients.kept:
        clients.kept[size] = clients.subscribe(
            "queue.consume", queues=[f"{size:05}{named(each)}" for each in range(size)]
        )
    await clients.ask("queue.push", queue=f"{size:05}{named(size // 2)}", payload=1)
    await acknowledge(clients, await next_of(clients.kept[size]))


async def add_subscription_of_a_set(clients, number):
    """Each list also names the busy queue."""
    clients.kept[number] = clients.subscribe("queue.consume", queues=[named(number), "jobs"])
    clients.subscribe("queue.consume", prefix=named(number))


async def add_long_poll(clients, number):
    key = {"Idempotency-Key": named(number)}
    clients.keep_waiting(clients.post("/queue/deq", key, queue=named(number), wait=HOUR))


async def add_sqs_poll(clients, number):
    queue = await clients.sqs("CreateQueue", QueueName=named(number))
    clients.keep_waiting(clients.sqs("ReceiveMessage", QueueUrl=queue["QueueUrl"], WaitTimeSeconds=20))


async def add_message_group(clients, number):
    for _ in range(2):
        await clients.ask("queue.push", queue="jobs", payload=1, group=named(number))


async def job_of_a_group(clients, size):
    await acknowledge(clients, await clients.ask("queue.deq", queue="jobs"))
    await clients.ask("queue.push", queue="jobs", payload=1, group=clients.new_name())


async def add_limited_groups(clients, number):
    """Adds 50 groups at once. Each reaches its limit, and has a further message. Half of them are at their rate."""
    if number % 50:
        return
    await clients.ask("queue.config", queue="jobs", group_concurrency=2, group_per_second=1 / HOUR, group_burst=2)
    await clients.ask("queue.config", queue="jobs", group="free", per_second=1_000)
    messages = [{"payload": 1, "group": named(number + each)} for each in range(50)] * 3
    await clients.ask("queue.enq_batch", queue="jobs", messages=messages)
    taken = await clients.ask("queue.deq", queue="jobs", visibility=HOUR, max=100)
    await clients.ask("queue.ack_batch", messages=[each["msg_id"] for each in taken["messages"][:25]])


async def job_of_a_free_group(clients, size):
    await job(clients, size, group="free")


async def add_record(clients, number):
    await clients.ask("queue.push", queue="jobs", payload=1, keep=24 * HOUR)
    await clients.ask("queue.pop", queue="jobs")


async def kept_job(clients, size):
    await job(clients, size, keep=24 * HOUR)


async def add_awaited_job(clients, number):
    sent = await clients.ask("queue.push", queue="awaited", payload=1)
    clients.keep_waiting(clients.start("queue.job", msg_id=sent["msg_id"], wait=HOUR))


async def add_batch(clients, number):
    await clients.ask("queue.batch.open", name=named(number), final=[{"queue": "finals", "payload": 1}])


async def add_member(clients, number):
    await add_batch(clients, 0)
    await clients.ask("queue.push", queue="members", payload=1, batch=named(0), member=named(number))


async def job_of_a_batch(clients, size):
    await job(clients, size, batch=named(0), member=clients.new_name())


async def add_schedule(clients, number):
    await clients.ask("queue.schedule", name=named(number), queue=named(number), payload=1, every=365 * 24 * HOUR)


async def change_schedule(clients, size):
    await clients.ask("queue.schedule", name=named(0), queue=named(0), payload=clients.new_name(), every=24 * HOUR)
    await job(clients, size)


async def declare_schedule(clients, number):
    body = {"name": f"{named(number)}:f", "queue": named(number), "payload": 1, "every": 365 * 24 * HOUR}
    await clients.ask("queue.schedule", **body, declared=True)


async def renew_declaration(clients, size):
    await declare_schedule(clients, 0)
    await clients.ask("queue.schedule.prune", queue=named(0))
    await job(clients, size)


# Locks


async def add_hold(clients, number):
    await clients.ask("lock.acquire", key=named(number), client_id="holder", ttl=HOUR)


async def lock_and_release(clients, size):
    body = {"key": "busy", "client_id": "holder"}
    await clients.ask("lock.acquire", **body, ttl=30, wait=5)
    await clients.ask("lock.renew", **body, ttl=30)
    await clients.ask("lock.release", **body)


async def add_waiter(clients, number):
    await add_hold(clients, number)
    clients.keep_waiting(clients.start("lock.acquire", key=named(number), client_id=named(number), wait=HOUR))


async def add_waiter_of_one_lock(clients, number):
    clients.kept[named(number)] = clients.start("lock.acquire", key="busy", client_id=named(number), wait=HOUR)


async def pass_the_lock_on(clients, size):
    """The holder releases the lock, and waits for it again."""
    holder = next(iter(clients.kept))
    assert (await clients.kept.pop(holder)).json()["ok"]
    await clients.ask("lock.release", key="busy", client_id=holder)
    clients.kept[holder] = clients.start("lock.acquire", key="busy", client_id=holder, wait=HOUR)


async def add_lock_watch(clients, number):
    clients.subscribe("lock.watch", key=named(number))


# The cache and its Redis port


async def add_cache_watch(clients, number):
    clients.subscribe("cache.watch", **{"prefix" if number % 2 else "key": named(number)})


async def write_a_watched_key(clients, size):
    await clients.ask("cache.put", key=named(0), val=1)


async def add_blocked_client(clients, number):
    clients.keep_waiting((await clients.send_on_new_redis("BLPOP", named(number), 0)).heard())


async def pop_from(clients, *keys):
    """Pushes to the last key while a client waits for all of them."""
    worker = clients.kept["worker"] = clients.kept.get("worker") or await clients.new_redis()
    worker.writer.write(said("BRPOP", *keys, 0))
    await asyncio.sleep(ARRIVAL_SECONDS)
    await clients.command("LPUSH", keys[-1], "job")
    assert await worker.heard() == [keys[-1].encode(), b"job"]


async def redis_job(clients, size):
    await pop_from(clients, "jobs")


async def redis_job_of_many_keys(clients, size):
    """Uses a fifth of the size, because a command can wait for at most 1,000 keys."""
    await pop_from(clients, *map(named, range(size // 5)))


async def add_subscriber(clients, number, channel=None):
    client = clients.kept[number] = await clients.send_on_new_redis("SUBSCRIBE", channel or named(number))
    await client.heard()


async def add_subscriber_of_one_channel(clients, number):
    await add_subscriber(clients, number, named(0))


async def publish(clients, size):
    await clients.command("PUBLISH", named(0), "news")
    assert (await clients.kept[0].heard())[-1] == b"news"


async def run_a_script(clients, size):
    """Both sizes are long commands, which run a second time with pauses."""
    script = "for i = 1, tonumber(ARGV[1]) do redis.call('hset', KEYS[1], 100000 + i, ARGV[2]) end"
    await clients.command("EVAL", script, 1, "hash", 2 * size, clients.new_name())


async def add_stream(clients, number):
    await clients.new_stream()


async def add_http_connection(clients, number):
    await clients.post("/cache/get", key="missing")


async def add_redis_connection(clients, number):
    assert await (await clients.new_redis())("PING") == "PONG"


async def write_through_both_ports(clients, size):
    await clients.ask("cache.put", key="key", val=1)
    await clients.command("SET", "key", clients.new_name())


DIMENSIONS = (
    Dimension("queues", "queue", add_queue, job),
    Dimension("idle queues at the limit", "queue", add_idle_queue, replace_idle_queue),
    Dimension("subscriptions", "queue", add_subscription, job),
    Dimension("subscriptions of one queue", "queue", add_subscription_of_one_queue, job_for_a_subscription),
    Dimension("queues of a prefix", "queue", add_backlog, job_of_a_prefix),
    Dimension("queues of a list", "queue", nothing, job_of_a_list),
    Dimension("subscriptions of sets", "queue", add_subscription_of_a_set, job_for_a_subscription),
    Dimension("HTTP long polls", "queue", add_long_poll, job),
    Dimension("SQS long polls", "queue", add_sqs_poll, job, idle_seconds=4),
    Dimension("message groups", "queue", add_message_group, job_of_a_group),
    Dimension("limited message groups", "queue", add_limited_groups, job_of_a_free_group),
    Dimension("records of jobs", "queue", add_record, kept_job),
    Dimension("waits for jobs", "queue", add_awaited_job, kept_job),
    Dimension("batches", "queue", add_batch, job_of_a_batch),
    Dimension("members of one batch", "queue", add_member, job_of_a_batch),
    Dimension("schedules", "queue", add_schedule, change_schedule),
    Dimension("declared schedules", "queue", declare_schedule, renew_declaration),
    Dimension("held locks", "lock", add_hold, lock_and_release),
    Dimension("lock waiters", "lock", add_waiter, lock_and_release),
    Dimension("waiters of one lock", "lock", add_waiter_of_one_lock, pass_the_lock_on),
    Dimension("lock watches", "lock", add_lock_watch, lock_and_release),
    Dimension("cache watches", "cache", add_cache_watch, write_a_watched_key),
    Dimension("blocked Redis clients", "cache", add_blocked_client, redis_job),
    Dimension(
        "keys of one blocking command",
        "cache",
        nothing,
        redis_job_of_many_keys,
        linear=("calls",),
        reason="The command parses its own keys.",
    ),
    Dimension("subscribers", "cache", add_subscriber, publish),
    Dimension(
        "subscribers of one channel",
        "cache",
        add_subscriber_of_one_channel,
        publish,
        linear=("calls", "messages"),
        reason="The message reaches each receiver.",
    ),
    Dimension(
        "commands of one script",
        "cache",
        nothing,
        run_a_script,
        linear=("calls", "log_bytes", "messages"),
        reason="Each command has an effect, and a large commit takes several entries.",
    ),
    Dimension(
        "streams",
        "cache",
        add_stream,
        write_through_both_ports,
        linear_when_idle=("calls", "messages"),
        reason="A node pings each stream every 20 s, to find a dead client and return its messages.",
    ),
    Dimension("HTTP connections", "cache", add_http_connection, write_through_both_ports),
    Dimension("Redis connections", "cache", add_redis_connection, write_through_both_ports),
)
