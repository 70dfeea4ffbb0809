"""Uses message groups, `dedup_id`s, headers, retries and dead-letter queues over HTTP."""

from operator import itemgetter
from typing import Any

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

from .streams import Stream

AGAIN = {"Idempotency-Key": "the same request"}


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await sends_in_groups(ask)
        await sends_once(ask)
        await sends_for_a_date(ask)
        await acknowledges_and_sends(ask)
        await retries(ask)
        await cancels(ask)
        await consumes(ask)
        await ask("GET /queue/list", contains="ou", sort="ready", totals=True)


def delivery(message: dict[str, Any]) -> dict[str, Any]:
    return {"msg_id": message["msg_id"], "receipt": message["receipt"]}


async def sends_in_groups(ask: Asking) -> None:
    await ask.post("/queue/push", queue="groups", payload=1, group="a", headers={"trace": "t1"})
    await ask.post("/queue/enq", queue="groups", value=2, group="a", headers={"trace": "t2"})
    batch = [{"payload": 3, "group": "a"}, {"payload": 4, "group": "b", "headers": {"trace": "t4"}}]
    await ask("POST /queue/enq_batch", queue="groups", messages=batch)
    await ask("GET /queue/stats", queue="groups")
    first = await ask("POST /queue/deq", queue="groups")
    await ask("POST /queue/deq", queue="groups", max=10)
    await ask("POST /queue/deq", queue="groups")
    await ask("POST /queue/ack", **delivery(first))
    await ask("POST /queue/deq", queue="groups", max=10, several_per_group=True)


async def sends_once(ask: Asking) -> None:
    await ask("POST /queue/config", queue="once", dedup_window=60)
    for _ in range(2):
        await ask("POST /queue/push", queue="once", payload=1, dedup_id="job", dedup="until_done")
        await ask("POST /queue/enq", queue="once", value=2, dedup_id="event", dedup="window")
    await ask("GET /queue/peek", queue="once")
    for _ in range(2):
        await ask("POST /queue/pop", queue="once")
    batch = [{"payload": 1, "dedup_id": "job"}, {"payload": 2, "dedup_id": "event", "dedup": "window"}]
    await ask("POST /queue/enq_batch", queue="once", messages=batch)


async def in_an_hour(ask: Asking) -> str:
    """Returns the time in one hour by the cluster's clock, which differs from the host's clock in a simulation."""
    answer = await ask("POST /queue/schedule", name="clock", queue="clock", payload=0, every=3600)
    await ask("POST /queue/unschedule", name="clock")
    return str(answer["next_due"])


async def sends_for_a_date(ask: Asking) -> None:
    date = await in_an_hour(ask)
    await ask("POST /queue/push", queue="dates", payload=1, not_before=date)
    await ask("POST /queue/enq", queue="dates", value=2, not_before=date)
    await ask("POST /queue/enq_batch", queue="dates", messages=[{"payload": 3, "not_before": date}])
    await ask("POST /queue/push", queue="dates", payload=4, not_before=date, delay=1)
    await ask("POST /queue/push", queue="dates", payload=5, not_before="tomorrow")
    await ask("POST /queue/deq", queue="dates")
    await ask("GET /queue/peek", queue="dates", state="delayed")


async def acknowledges_and_sends(ask: Asking) -> None:
    await ask("POST /queue/push", queue="step 1", payload=1)
    message = await ask("POST /queue/deq", queue="step 1")
    then = [
        {"queue": "step 2", "payload": 1, "priority": 3, "ttl": 600, "group": "g", "headers": {"trace": "t"}},
        {"queue": "step 2", "key": "k", "value": 2, "delay": 60, "dedup_id": "d", "dedup": "window"},
        {"queue": "step 2", "payload": 3, "not_before": await in_an_hour(ask), "dedup_id": "d", "dedup": "window"},
    ]
    for _ in range(2):
        await ask("POST /queue/ack", **delivery(message), then=then)
    await ask("GET /queue/peek", queue="step 2")
    await ask("GET /queue/peek", queue="step 2", state="delayed")


async def retries(ask: Asking) -> None:
    await ask(
        "POST /queue/config", queue="retried", retry_delay=0.2, retry_factor=1.5, retry_delay_max=10,
        dead_letter_queue="failed", labels={"team": "mail"},
    )  # fmt: skip
    await ask("POST /queue/push", queue="retried", payload=1)
    message = await ask("POST /queue/deq", queue="retried", consumer="worker")
    await ask("POST /queue/nack", **delivery(message), unseen=True)
    message = await ask("POST /queue/deq", queue="retried", consumer="worker", wait=10)
    await ask("POST /queue/nack", **delivery(message), reason="the server is busy")
    message = await ask("POST /queue/deq", queue="retried", consumer="worker", wait=10)
    await ask("POST /queue/reject", **delivery(message), reason="no such address")
    await ask("GET /queue/peek", queue="failed")
    await ask("GET /queue/list", prefix="retried")


async def cancels(ask: Asking) -> None:
    sent = await ask("POST /queue/enq_batch", queue="cancelled", messages=[{"payload": 1}, {"payload": 2}])
    message = await ask("POST /queue/deq", queue="cancelled")
    for _ in range(2):
        await ask("POST /queue/cancel", msg_ids=[*sent["msg_ids"], "999999"], headers=AGAIN)
    await ask("POST /queue/extend", **delivery(message))
    await ask("POST /queue/nack", **delivery(message))
    await ask("POST /queue/deq", queue="cancelled")


async def consumes(ask: Asking) -> None:
    await ask.post("/queue/push", queue="streamed", payload=1, headers={"trace": "t"})
    async with ask.session.ws_connect("/stream") as socket:
        stream = Stream(ask, socket)
        await stream.next("the greeting", is_told=False)
        await stream.ask([1, "queue.consume", {"queue": "streamed"}, {"credit": 1}])
        message = (await stream.next("queue.consume queue"))["data"]
        await stream.ask([2, "queue.extend", {**delivery(message), "visibility": 600, "consumed": True}])
        await stream.next("POST /queue/extend consumed over /stream")
    # The message is requeued when the connection closes, long before its visibility timeout.
    await ask.wait("/queue/stats?queue=streamed", itemgetter("ready"))
