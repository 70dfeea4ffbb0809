"""Generates random commands for the queue state machine."""

import random
from typing import Any

from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from mufakat_server.services.queue.replicated.model.settings import OPTIONAL

QUEUES = ("orders.fifo", "mail", "ünïcode")
#: This queue receives only dead letters. The test may give it small limits, so it can be full.
FAILED = "failed"
#: Fixed delays, so that several messages have the same delay.
DELAYS_MS = (1_000, 4_000)
WALL_MS = 1_797_796_800_000
REASONS = ("", "no such address", "zu spät")
#: Pairs of consumer name and node. The first consumer is anonymous.
CONSUMERS = (("", ""), ("worker-1", "node1"), ("worker-1", "node2"), ("wörker", "node2"))


def random_command(rng: random.Random, delivered: list[tuple[int, str]], next_id: int) -> Any:
    """Returns a random command. Acks and nacks usually refer to a real delivery, which may have ended."""
    queue = rng.choice(QUEUES)
    any_queue = rng.choice((*QUEUES, FAILED))
    message_id, receipt = rng.randint(0, next_id + 1), "0"
    if delivered and rng.random() < 0.9:
        message_id, receipt = rng.choice(delivered[-12:])
    named = rng.choice((None, receipt, receipt))
    kind = rng.random()
    if kind < 0.36:
        return commands.Enqueue(queue, *random_message(rng), *random_more(rng), random_date(rng))
    if kind < 0.39:
        batch = tuple((rng.choice(QUEUES), *random_message(rng)) for _ in range(rng.randint(1, 9)))
        more = tuple(random_more(rng) for _ in batch) if rng.random() < 0.7 else ()
        dates_ms = tuple(random_date(rng) for _ in batch) if rng.random() < 0.5 else ()
        if more and rng.random() < 0.5:
            return commands.AckThen(message_id, named, batch, more, dates_ms)
        return commands.EnqueueBatch(batch, more, dates_ms=dates_ms)
    if kind < 0.42:
        return commands.ReachDate(WALL_MS + rng.randint(0, 9))
    if kind < 0.62:
        consumer, node = rng.choice(CONSUMERS)
        count, visibility_ms = rng.choice((1, 1, 3)), rng.choice((0, 500, 1500, 4000))
        several, wall_ms = rng.random() < 0.5, rng.choice((0, 0, rng.randint(1, 10**13)))
        dequeue = rng.choice((commands.Dequeue, commands.Dequeue, commands.Receive))
        return dequeue(any_queue, count, visibility_ms, False, consumer, node, several, wall_ms)
    if kind < 0.68:
        return commands.Pop(any_queue)
    if kind < 0.78:
        return commands.Ack(message_id, named)
    if kind < 0.79:
        return commands.AckBatch(((message_id, named), *delivered[-3:-1]))
    if kind < 0.80:
        return commands.GiveBack(tuple(delivered[-5:]), rng.random() < 0.5)
    if kind < 0.90:
        delay_ms, unseen = rng.choice((0, 0, 700, 3000)), rng.random() < 0.2
        reason, backs_off, interrupted = rng.choice(REASONS), rng.random() < 0.5, unseen and message_id % 2 == 0
        return commands.Nack(message_id, named, delay_ms, unseen, reason, "", backs_off, interrupted=interrupted)
    if kind < 0.92:
        return commands.Cancel((message_id, rng.randint(0, next_id + 1)), queue if next_id % 2 else "")
    if kind < 0.93:
        return commands.ChangeDelay(queue, rng.choice(DELAYS_MS), rng.choice((0, *DELAYS_MS)))
    if kind < 0.95:
        return commands.Extend(message_id, named, rng.choice((100, 2000, 9000)), interrupted=next_id % 2 == 0)
    if kind < 0.965:
        return commands.Reject(message_id, named, rng.choice(REASONS))
    if kind < 0.975:
        return commands.Redrive(any_queue, ids=rng.choice(((), (message_id, 0, message_id, message_id + 1))))
    if kind < 0.98:
        return random_dead_letter_settings(rng)
    if kind < 0.99:
        return random_settings(rng, queue)
    if kind < 0.997:
        states = rng.choice(((0, 1, 3), (0,), (1,), (2,), (3,)))
        return commands.Purge(any_queue, states)
    return commands.Delete(any_queue, rng.random() < 0.5)


def random_set(rng: random.Random) -> QueueSet:
    """Only the empty prefix, which the API rejects, covers several of these queues."""
    if rng.random() < 0.4:
        return QueueSet.of_prefix(rng.choice(("", "", "", "ma", FAILED, "none")))
    names = rng.sample((*QUEUES, FAILED, "none"), rng.randint(1, 5))
    return QueueSet.of_list(names, is_strict=rng.random() < 0.3)


def random_set_dequeue(rng: random.Random) -> commands.DequeueFromSet:
    count, visibility_ms = rng.choice((1, 1, 3, 7)), rng.choice((0, 500, 1500, 4000))
    return commands.DequeueFromSet(
        *random_set(rng), count, visibility_ms, False, *rng.choice(CONSUMERS), rng.random() < 0.5
    )


def random_dead_letter_settings(rng: random.Random) -> commands.Configure:
    messages_max, bytes_max = rng.choice((None, 0, 2, 50)), rng.choice((None, 900, 1 << 20))
    dead_letter_queue = rng.choice((None, "", *QUEUES))
    return commands.Configure(
        FAILED,
        max_messages=messages_max,
        max_bytes=bytes_max,
        max_deliveries=2,
        dead_letter_queue=dead_letter_queue,
    )


def random_settings(rng: random.Random, queue: str) -> commands.Configure:
    return commands.Configure(
        queue,
        visibility_ms=rng.choice((None, None, 800)),
        max_deliveries=rng.choice((None, 0, 2, 20)),
        paused=rng.choice((None, False, False, True)),
        message_ttl_ms=rng.choice((None, 0, 900, 6000)),
        max_dead=rng.choice((None, 0, 2, 50)),
        max_dead_bytes=rng.choice((None, 700, 1 << 20)),
        dead_ttl_ms=rng.choice((None, 0, 4000)),
        retry_ms=rng.choice((None, 0, 0, 100)),
        retry_factor=rng.choice((None, 1, 3)),
        retry_ms_max=rng.choice((None, 800)),
        unset=rng.choice(((), (), ("retry_ms",), OPTIONAL)),
        dedup_window_ms=rng.choice((None, 1000, 5000)),
        dead_letter_queue=rng.choice((None, "", FAILED, FAILED, *QUEUES)),
    )


def random_message(rng: random.Random) -> tuple[bytes, int, int, int]:
    """Returns a random payload, priority, delay and TTL."""
    delay_ms = rng.choice((0, 0, 0, rng.choice((rng.randint(1, 5000), *DELAYS_MS))))
    ttl_ms = rng.choice((0, 0, 0, rng.randint(1, 8000)))
    return b'{"n":%d}' % rng.randint(0, 10**9), rng.choice((0, 0, 0, 5, 9)), delay_ms, ttl_ms


def random_date(rng: random.Random) -> int:
    """Returns a random date, or 0 (no date) for most messages."""
    return WALL_MS + rng.randint(0, 9) if rng.random() < 0.15 else 0


def random_more(rng: random.Random) -> tuple[str, str, bool, bytes]:
    """Returns a random message group, `dedup_id`, `until_done` flag and headers."""
    group, dedup_id = rng.choice(("", "", "a", "b", "gröup")), rng.choice(("", "", "", "1", "2", "drei"))
    return group, dedup_id, rng.random() < 0.5, rng.choice((b"", b"", b'{"to":"x"}'))


def note_deliveries(answer: dict[str, Any], delivered: list[tuple[int, str]]) -> None:
    for message in answer.get("messages", ()):
        delivered.append((int(message["msg_id"]), message["receipt"]))
