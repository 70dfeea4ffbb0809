"""Enqueues a message once, although several processes send it at different times.

A queue rejects a repeated deduplication id, but only within its `dedup_window` of five minutes. With a longer window,
the queue would have to remember the ids of all its other messages longer, too. So a message that needs a longer
window first goes to a separate *relay queue* with a long window, and is forwarded from there:

    sender ──deduplicated──> relay queue ──acknowledged and enqueued in one step──> queue

Every sender forwards all messages in the relay queue, even if its own message was a duplicate. So a message still
arrives if its sender died before forwarding it.
"""

import asyncio
from collections.abc import Mapping
from typing import Any

from ...client import Client
from ...errors import Refused
from ...messages import Draft
from ...queues import Queue
from ..shared import logger

#: No relay queue is needed if all senders send within this time. It is below five minutes because clocks may differ.
DIRECT_SECONDS_MAX = 60
#: A relay queue with a window of one hour is enough if all senders send within this time.
HOUR_SECONDS_MAX = 3_300
#: Suffix and `dedup_window` of the relay queues. A week is the longest window that the cluster allows.
HOUR = ("scheduled-hour", 3_600)
WEEK = ("scheduled-week", 7 * 86_400)
#: Time after which another sender takes over a message from a sender that died or froze.
TAKEOVER_SECONDS = 5.0
#: Polling interval while another sender is forwarding a message.
POLL_SECONDS = 0.1
#: Timeout for emptying a relay queue.
FORWARD_SECONDS_MAX = 60.0


async def send_once(client: Client, draft: Draft, dedup_id: str, spread_seconds: float) -> None:
    """Enqueues the message, unless another call with this `dedup_id` has enqueued it.

    Args:
        spread_seconds: the longest time between the first and the last call with this `dedup_id`.

    Raises:
        MufakatError: the cluster is unavailable, or has rejected the message.
        TimeoutError: the relay queue could not be emptied, for example because it is paused.
    """
    if spread_seconds <= DIRECT_SECONDS_MAX:
        await client.calls.ask("queue.push", {**draft.body, "dedup_id": dedup_id, "dedup": "window"})
        return
    suffix, window = HOUR if spread_seconds <= HOUR_SECONDS_MAX else WEEK
    relay = client.queue(f"{draft.body['queue']}.{suffix}")
    await relay.configure(dedup_window=window)
    await relay.send(draft.body, dedup_id=dedup_id, dedup="window")
    async with asyncio.timeout(FORWARD_SECONDS_MAX):
        await _empty(relay)


async def _empty(relay: Queue) -> None:
    wait = 0.0
    while True:
        body = {"queue": relay.name, "visibility": TAKEOVER_SECONDS, "wait": wait}
        taken = await relay.client.calls.ask("queue.deq", body, changes=False, wait=wait)
        if taken["ok"]:
            await _forward(relay, taken)
            continue
        stats = await relay.stats()
        if not stats["ready"] and not stats["in_flight"]:
            return
        wait = POLL_SECONDS


async def _forward(relay: Queue, taken: Mapping[str, Any]) -> None:
    delivery = {"msg_id": taken["msg_id"], "receipt": taken["receipt"]}
    try:
        # The ack also enqueues the message in its target queue (`then`), unless another sender has taken it over.
        await relay.client.calls.ask("queue.ack", {**delivery, "then": [taken["payload"]]})
    except Refused as error:
        # An invalid message must not block the messages behind it.
        logger.error("a message in queue %r is invalid, and becomes a dead letter: %s", relay.name, error)
        await relay.client.calls.ask("queue.reject", delivery)
