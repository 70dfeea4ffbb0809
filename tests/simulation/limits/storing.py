"""Stores each kind of data in a randomly chosen way, and records it in the client once it is acknowledged."""

from collections.abc import Awaitable, Callable
from typing import Any

from tests.simulation.limits.client import API, HTTP, REDIS, SQS, Client

#: Nothing that has this lifetime expires during a run.
LONG_S = 30 * 86_400
#: These queues exist from the start, because SQS clients cannot send to a missing queue.
QUEUES = ("first", "second")

Step = Callable[[Client, str], Awaitable[Any]]


async def hold(client: Client, protocol: str, key: str = "", owner: str = "", **fields: Any) -> dict[str, Any]:
    key, owner = key or client.name(), owner or client.name()
    fields = client.random.choice(({}, {"ttl": LONG_S})) | fields
    told = await client.ask(protocol, "lock.acquire", key=key, client_id=owner, **fields)
    if told["ok"]:
        client.holds[key, owner] = told["token"]
    return told


async def finish_period(client: Client, protocol: str, size: int = 0) -> None:
    key, period = client.name(size), client.name(size)
    if (await client.ask(protocol, "lock.acquire", key=key, client_id="cron", period=period))["ok"]:
        assert (await client.ask(protocol, "lock.release", key=key, client_id="cron", done=True))["ok"]
        client.periods[key] = period


async def send(client: Client, protocol: str, queue: str = "", size: int = 0, **fields: Any) -> None:
    """Sends a message. With `fields`, only in the plain way."""
    queue, payload = queue or client.random.choice(QUEUES), client.name(size)
    client.unanswered.add(payload)
    if protocol == SQS:
        is_done = await client.sqs("SendMessage", queue, MessageBody=payload, **fields) is not None
    elif fields or client.random.random() < 0.5:
        is_done = (await client.ask(protocol, "queue.push", queue=queue, payload=payload, **fields))["ok"]
    else:
        message = {"payload": payload} | client.random.choice(({}, {"priority": 3}, {"group": client.name()}))
        is_done = (await client.ask(protocol, "queue.enq_batch", queue=queue, messages=[message]))["ok"]
    client.unanswered.discard(payload)
    if is_done:
        client.messages[payload] = queue


async def receive(client: Client, protocol: str, queue: str = "", **fields: Any) -> dict[str, Any] | None:
    queue = queue or client.random.choice(QUEUES)
    if protocol == SQS:
        return await client.sqs("ReceiveMessage", queue, **fields)
    told = await client.ask(protocol, "queue.deq", queue=queue, **fields)
    return told if told["ok"] else None


async def fail(client: Client, protocol: str, size: int = 0) -> None:
    """Sends a message, and makes the next message of its queue a dead letter."""
    queue = client.random.choice(QUEUES)
    await send(client, protocol, queue, size)
    protocol = HTTP if protocol == SQS else protocol
    if told := await receive(client, protocol, queue):
        await client.ask(protocol, "queue.reject", msg_id=told["msg_id"], receipt=told["receipt"])


async def process(client: Client, protocol: str) -> None:
    """Acknowledges a message, or returns it."""
    if told := await receive(client, protocol):
        operation = client.random.choice(("queue.ack", "queue.nack"))
        settled = await client.ask(protocol, operation, msg_id=told["msg_id"], receipt=told["receipt"])
        if operation == "queue.ack" and settled["ok"] and told["payload"] not in client.unanswered:
            del client.messages[told["payload"]]


async def add_member(client: Client, protocol: str, batch: str, parent: str | None = None) -> None:
    """Opens the batch with a final message, unless it exists, and sends a member."""
    final = {"queue": "finals", "payload": client.name()}
    told = await client.ask(protocol, "queue.batch.open", name=batch, parent=parent, final=[final])
    if told["ok"] and not told.get("duplicate"):
        client.messages[final["payload"]] = "finals"
    if told["ok"]:
        await send(client, protocol, "members", batch=batch, member=client.name())


async def schedule(client: Client, protocol: str, size: int = 0) -> None:
    name = client.name()
    fields = {"name": name, "queue": "scheduled", "payload": client.name(size), "every": LONG_S}
    if (await client.ask(protocol, "queue.schedule", **fields))["ok"]:
        client.schedules.add(name)


async def put_copy(client: Client, protocol: str, size: int = 0) -> str:
    """Writes a value that the cache may evict, and returns its key."""
    key, value = client.name(), client.name(size)
    fields = client.random.choice(({"ttl": LONG_S}, {"tags": ["pages"]}, {}, None))
    if fields is None:
        fields = {"lease": (await client.ask(protocol, "cache.get", key=key, lease_ttl=10)).get("lease")}
    else:
        fields["evictable"] = True
    if (await client.ask(protocol, "cache.put", key=key, val=value, **fields))["ok"]:
        client.values[key] = value
        client.copies.add(key)
    return key


async def put(client: Client, protocol: str, size: int = 0) -> None:
    """Writes a value that is no copy. Sometimes it replaces a copy."""
    is_replacing = client.random.random() < 0.3
    key = await put_copy(client, client.random.choice(API)) if is_replacing else client.name()
    if protocol == REDIS:
        await _put_with_redis(client, key, client.name(size), is_replacing)
        return
    value = client.name(size)
    item = {"key": key, "val": value}
    ways = [
        ("cache.put", item),
        ("cache.put", item | {"ttl": LONG_S}),
        ("cache.mput", {"items": [item | {"tags": ["carts"]}]}),
        ("cache.commit", {"items": [item | {"ttl": LONG_S}], "if_versions": {client.name(): 0}}),
    ]
    if not is_replacing:
        ways.append(("cache.put", item | {"ttl": LONG_S, "if_version": 0}))
        ways += [] if size else [("cache.incr", {"key": key, "by": 7, "ttl": LONG_S})]
    operation, body = client.random.choice(ways)
    if (await client.ask(protocol, operation, **body))["ok"]:
        client.values[key] = body.get("by", value)
        client.copies.discard(key)


async def _put_with_redis(client: Client, key: str, value: str, is_replacing: bool) -> None:
    get = (("GET", key), value.encode())
    ways = [
        (("SET", key, value), get),
        (("SET", key, value, "EX", LONG_S), get),
        (("MSET", key, value), get),
        (("EVAL", "return redis.call('set', KEYS[1], ARGV[1])", 1, key, value), get),
        (("APPEND", key, value), (("GETRANGE", key, -len(value), -1), value.encode())),
    ]
    if not is_replacing:
        ways += [
            (("SETNX", key, value), get),
            (("SET", key, value, "NX", "EX", LONG_S), get),
            (("HSET", key, "field", value), (("HGET", key, "field"), value.encode())),
            (("RPUSH", key, value), (("LINDEX", key, 0), value.encode())),
            (("INCRBY", key, 7), (("GET", key), b"7")),
        ]
    words, read = client.random.choice(ways)
    if await client.redis(*words) is not None:
        client.redis_values[key] = read
        client.values.pop(key, None)


#: What applications do beside the requests that reach a limit: each step with its protocols.
ORDINARY: dict[str, list[tuple[Step, tuple[str, ...]]]] = {
    "lock": [(hold, API), (finish_period, API)],
    "queue": [
        (send, (*API, SQS)),
        (send, (*API, SQS)),
        (receive, (*API, SQS)),
        (fail, API),
        (process, API),
        (schedule, API),
    ],
    "cache": [(put, (*API, REDIS)), (put, (*API, REDIS)), (put_copy, API)],
}
