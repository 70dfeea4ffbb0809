"""The status, progress and result of a job, through HTTP and the stream."""

import asyncio

import pytest

from mufakat_server.services.queue.local.parts import local_queues
from mufakat_server.services.queue.replicated.model.commands import Configure
from mufakat_server.services.queue.replicated.model.limits import PROGRESS_BYTES_MAX
from tests.helpers import eventually
from tests.services.protocols.sqs.server import serving_sqs


async def send(served, queue="q", **fields):
    return (await served.ok("push", {"queue": queue, "payload": 1, **fields}))["msg_id"]


async def status(served, msg_id, **query):
    code, answer = await served.get("job", msg_id=msg_id, **query)
    assert code == 200, answer
    return answer


async def fail_into(served, letters, **fields):
    """Returns the id of a job of the queue "q" that has failed into a dead-letter queue."""
    await served.ok("config", {"queue": "q", "dead_letter_queue": letters})
    msg_id = await send(served, **fields)
    await served.ok("reject", {**await served.delivery("q"), "reason": "page 3 is corrupt"})
    return msg_id


async def test_status_follows_a_job_to_its_result(served):
    msg_id = await send(served, keep=60)
    assert (await status(served, msg_id))["state"] == "ready"

    delivery = await served.delivery("q")
    await served.ok("extend", {**delivery, "progress": {"page": 3}})
    running = await status(served, msg_id)
    await served.ok("ack", {**delivery, "result": [1, None]})
    done = await status(served, msg_id)

    assert (running["state"], running["ended"], running["progress"]) == ("in_flight", False, {"page": 3})
    assert (done["state"], done["ended"], done["attempts"], done["result"]) == ("done", True, 1, [1, None])
    assert done["keep"] == 60 >= done["forgotten_in_s"] > 0 and done["started_ago_s"] >= done["ended_ago_s"]


async def test_job_without_keep_is_forgotten_and_the_answer_names_keep(served):
    msg_id = await send(served)
    await served.ok("ack", {**await served.delivery("q"), "result": 1})

    answer = await status(served, msg_id)

    assert answer["reason"] == "not_found" and "`keep`" in answer["detail"]
    assert (await served.get("stats", queue="q"))[1]["bytes"] == 0


async def test_keep_of_the_queue_applies_to_existing_messages_and_is_reported_to_the_consumer(served):
    msg_id = await send(served)
    await served.ok("config", {"queue": "q", "keep": 30})

    message = await served.ok("deq", {"queue": "q"})
    await served.ok("ack_batch", {"messages": [{"msg_id": msg_id, "result": None}]})

    assert message["keep"] == 30
    assert (await status(served, msg_id))["result"] is None


async def test_wait_returns_at_the_end_and_proposes_nothing(served):
    msg_id, ends = await send(served, keep=60), local_queues(served.host).ends
    delivery, proposed = await served.delivery("q"), served.node.proposed
    waiting = asyncio.create_task(status(served, msg_id, wait=60))
    await eventually(lambda: ends.count == 1)
    assert served.node.proposed == proposed

    await served.ok("ack", {**delivery, "result": 7})

    assert (await waiting)["result"] == 7
    assert ends.count == 0


@pytest.mark.parametrize(("verb", "expected"), [("reject", "dead"), ("ack", None)])
async def test_wait_for_a_job_without_keep_returns_at_its_end(served, verb, expected):
    msg_id = await send(served)
    delivery = await served.delivery("q")
    waiting = asyncio.create_task(status(served, msg_id, wait=60))
    await eventually(lambda: local_queues(served.host).ends.count == 1)

    await served.ok(verb, delivery)

    assert (await waiting).get("state") == expected


async def test_wait_returns_the_current_state_when_its_time_is_over(served):
    assert (await status(served, await send(served), wait=0.01))["state"] == "ready"


async def test_result_that_is_too_large_does_not_fail_the_ack(served):
    msg_id = await send(served, keep=60)

    await served.ok("ack", {**await served.delivery("q"), "result": "x" * served.host.settings.value_bytes_max})

    answer = await status(served, msg_id)
    assert answer["state"] == "done" and "result" not in answer and "at most" in answer["result_missing"]
    assert (await served.get("stats", queue="q"))[1]["results_missing_total"] == 1


async def test_full_queue_takes_the_ack_and_its_follow_up_but_no_result(served):
    await served.ok("config", {"queue": "q", "keep": 60, "max_messages": 1, "max_bytes": 400})
    msg_id = await send(served)

    then = [{"queue": "q", "payload": 2}]
    await served.ok("ack", {**await served.delivery("q"), "result": 1, "then": then})

    assert "no space" in (await status(served, msg_id))["result_missing"]
    code, error = await served.post("push", {"queue": "q", "payload": 3})
    assert code == 429 and "`keep`" in error["detail"]


async def test_job_that_replaces_itself_stops_when_its_records_fill_the_queue(served):
    await served.ok("config", {"queue": "q", "keep": 60, "max_messages": 3})
    await send(served)

    then = [{"queue": "q", "payload": 2}]
    codes = [(await served.post("ack", {**await served.delivery("q"), "then": then}))[0] for _ in range(5)]

    assert codes == [200, 200, 200, 200, 429]


async def test_progress_that_is_too_large_is_refused(served):
    await send(served)

    code, error = await served.post("extend", {**await served.delivery("q"), "progress": "x" * PROGRESS_BYTES_MAX})

    assert code == 413 and "`progress`" in error["detail"]


async def test_ack_and_extend_succeed_during_a_rolling_upgrade(not_upgraded):
    await send(not_upgraded)
    delivery = await not_upgraded.delivery("q")

    assert (await not_upgraded.ok("extend", {**delivery, "progress": 1}))["ok"]
    assert (await not_upgraded.ok("ack", {**delivery, "result": 1}))["ok"]
    assert (await not_upgraded.post("push", {"queue": "q", "payload": 1, "keep": 1}))[0] == 503


async def test_purge_spares_records_unless_it_names_their_state(served):
    await served.ok("config", {"queue": "q", "keep": 60})
    done, cancelled, purged = [await send(served) for _ in range(3)]
    await served.ok("pop", {"queue": "q"})
    await served.ok("cancel", {"msg_ids": [cancelled]})

    await served.ok("purge", {"queue": "q"})
    await served.ok("purge", {"queue": "q"})
    states = [(await status(served, each))["state"] for each in (done, cancelled, purged)]
    listed = (await served.get("peek", queue="q", state="ended"))[1]["messages"]

    assert states == ["done", "cancelled", "purged"]
    assert [each["msg_id"] for each in listed] == [done, cancelled, purged]
    assert (await served.ok("purge", {"queue": "q", "state": "done"}))["purged"] == 1
    assert (await served.ok("purge", {"queue": "q", "state": "ended"}))["purged"] == 2
    assert (await served.get("stats", queue="q"))[1]["bytes"] == 0


async def test_kept_id_names_a_job_in_every_state(served):
    named = {"dedup_id": "report-7", "dedup": "kept", "keep": 60}
    msg_id = await fail_into(served, "letters", **named)
    assert await send(served, **named) == msg_id

    await served.ok("ack", await served.delivery("letters"))

    assert await send(served, **named) == await send(served, dedup_id="report-7") == msg_id
    found = (await served.get("job", queue="q", dedup_id="report-7"))[1]
    assert (found["msg_id"], found["state"], found["queue"], found["attempts"]) == (msg_id, "dead", "q", 1)
    await served.ok("purge", {"queue": "letters", "state": "ended"})
    assert await send(served, **named) != msg_id


async def test_consumer_of_a_dead_letter_queue_learns_the_cause_in_each_delivery(served):
    msg_id, told = await fail_into(served, "letters"), []

    for verb in ("nack", "reject", "nack"):
        message = await served.ok("deq", {"queue": "letters"})
        told.append((message["source"], message["failure"], (await status(served, msg_id))["state"]))
        await served.ok(verb, {"msg_id": msg_id, "receipt": message["receipt"], "reason": "mail is down"})
        await served.ok("redrive", {"queue": "letters"})

    assert told == [("q", "page 3 is corrupt", "dead")] * 3


async def test_redrive_by_id_sends_a_single_dead_letter_back(served):
    first, second = await fail_into(served, "letters"), await fail_into(served, "letters")

    answer = await served.ok("redrive", {"queue": "letters", "msg_ids": [second]})

    assert answer["moved"] == 1
    assert [(await status(served, each))["state"] for each in (first, second)] == ["dead", "ready"]
    assert "source" not in await served.ok("deq", {"queue": "q"})


async def test_redrive_of_1000_forwarded_ids_takes_several_steps(served):
    await served.ok("config", {"queue": "q", "dead_letter_queue": "letters"})
    ids = (await served.ok("enq_batch", {"queue": "q", "messages": [{"payload": 1}] * 1000}))["msg_ids"]
    for each in (await served.ok("deq", {"queue": "q", "max": 1000}))["messages"]:
        await served.ok("reject", {"msg_id": each["msg_id"], "receipt": each["receipt"]})

    assert (await served.ok("redrive", {"queue": "letters", "msg_ids": ids}))["moved"] == 1000


@pytest.mark.parametrize("query", [{}, {"queue": "q"}, {"dedup_id": "a"}, {"msg_id": "1", "dedup_id": "a"}])
async def test_query_must_name_one_job(served, query):
    assert (await served.get("job", **query))[0] == 400


@pytest.mark.parametrize(("state", "code"), [("dead", 200), ("waiting", 503), ("ended", 503)])
async def test_purge_of_a_new_state_is_refused_during_a_rolling_upgrade(not_upgraded, state, code):
    """An older node would take the state for `dead`, and could start a sweep that the other nodes do not have."""
    await send(not_upgraded)

    assert (await not_upgraded.post("purge", {"queue": "q", "state": state}))[0] == code


async def test_retry_of_an_sqs_fifo_delete_succeeds_although_the_job_has_left_a_record():
    async with serving_sqs() as sqs:
        url = await sqs.fifo_with("a1")
        sqs.node.log.apply(Configure("jobs.fifo", keep_ms=60_000))
        (message,) = await sqs.received(url)

        for _ in range(2):
            assert await sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"]) == {}
