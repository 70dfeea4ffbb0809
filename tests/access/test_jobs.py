"""Tests that the status, result and payload of a job reach only the tokens that may use its queue.

`test_api_matrix` covers the roles, and the names in each request.
"""

import asyncio
import json

import pytest

from tests.access.tools import ADMIN, CLIENT, LIMITED, OTHER, OWN, User
from tests.helpers import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SECRET = "confidential"
READER = User("reader", is_limited=True)


@pytest.fixture
def own(request):
    return OWN + request.node.name


@pytest.fixture
def other(request):
    return OTHER + request.node.name


async def send(site, queue, **fields):
    return (await site.ask(CLIENT, "queue.push", queue=queue, payload=SECRET, keep=600, **fields))["msg_id"]


async def receive(site, queue):
    delivery = await site.ask(CLIENT, "queue.deq", queue=queue, wait=30)
    return {"msg_id": delivery["msg_id"], "receipt": delivery["receipt"]}


async def move(site, queue, to):
    await site.ask(ADMIN, "queue.config", queue=to)
    await site.ask(ADMIN, "queue.move", queue=queue, to=to)

    async def has_arrived():
        return (await site.ask(ADMIN, "queue.stats", queue=to))["ready"]

    await eventually(has_arrived)


async def check_refused(site, operation, **body):
    for protocol in (site.http, site.stream):
        status, answer = await protocol(LIMITED, operation, body)
        assert status == 403, answer
        assert SECRET not in json.dumps(answer)


async def test_job_of_another_team_is_refused_in_each_state(site, own, other):
    await site.ask(CLIENT, "queue.config", queue=own)
    job = await send(site, other, dedup_id="a", dedup="kept")
    opened = await site.ask(CLIENT, "queue.batch.open", name=own, final=[{"queue": other, "payload": SECRET}])

    async def check(msg_id):
        await check_refused(site, "queue.job", msg_id=msg_id)
        await check_refused(site, "queue.job", msg_id=msg_id, wait=3_600)
        await check_refused(site, "queue.job", queue=other, dedup_id="a")
        await check_refused(site, "queue.peek", msg_id=msg_id)
        await check_refused(site, "queue.peek", msg_id=msg_id, queue=own)
        await check_refused(site, "queue.cancel", msg_ids=[msg_id])
        for state in ("ready", "waiting", "done", "ended"):
            assert (await site.ask(LIMITED, "queue.peek", queue=own, state=state, search=msg_id))["messages"] == []

    await check(opened["msg_ids"][0])
    await check(job)
    await site.ask(CLIENT, "queue.extend", **await receive(site, other), progress=SECRET)
    await check(job)
    await check_refused(site, "queue.ack", msg_id=job, result="forged")
    await site.ask(CLIENT, "queue.ack", msg_id=job, result=SECRET)
    await check(job)
    assert (await site.ask(User("reader"), "queue.job", msg_id=job))["result"] == SECRET


async def test_kept_id_gives_no_access_to_a_job_that_has_moved_away(site, own, other):
    job = await send(site, own, dedup_id="a", dedup="kept")
    assert (await site.ask(READER, "queue.job", queue=own, dedup_id="a"))["msg_id"] == job

    await move(site, own, other)
    await site.ask(CLIENT, "queue.ack", **await receive(site, other), result=SECRET)

    await check_refused(site, "queue.job", queue=own, dedup_id="a")
    await check_refused(site, "queue.job", msg_id=job)


async def test_wait_ends_without_the_result_if_the_job_has_moved_away(site, own, other):
    job = await send(site, own)
    socket = await site.socket(LIMITED)
    # The node starts the requests of a stream in order, so the first one waits when the second is answered.
    await socket.send_json([[1, "queue.job", {"msg_id": job, "wait": 60}], [2, "queue.job", {"msg_id": job}]])
    assert [each[:2] for each in await socket.receive_json(timeout=30)] == [[2, 200]]

    await move(site, own, other)
    await site.ask(CLIENT, "queue.ack", **await receive(site, other), result=SECRET)

    ((_, status, answer),) = await socket.receive_json(timeout=30)
    assert (status, SECRET in json.dumps(answer)) == (403, False)


@pytest.mark.parametrize("owned", ["source", "letters", "neither"])
async def test_dead_letter_is_shown_to_the_users_of_both_queues(site, own, other, owned):
    source, letters = (f"{own if role == owned else other}-{role}" for role in ("source", "letters"))
    await site.ask(CLIENT, "queue.config", queue=source, dead_letter_queue=letters)
    job = await send(site, source)
    await site.ask(CLIENT, "queue.reject", **await receive(site, source), reason=SECRET)

    for request in ({"progress": 1}, None):
        if request:
            await site.ask(CLIENT, "queue.extend", **await receive(site, letters), **request)
        else:
            await site.ask(CLIENT, "queue.ack", msg_id=job)
        if owned == "neither":
            await check_refused(site, "queue.job", msg_id=job)
            continue
        status = await site.ask(READER, "queue.job", msg_id=job)
        assert (status["state"], status["queue"], status["failed"]["reason"]) == ("dead", source, SECRET)
        assert status.get("dead_letter_queue") == (letters if owned == "letters" else None)


async def test_user_of_a_dead_letter_queue_loses_a_job_that_returns_to_its_source(site, own, other):
    await site.ask(CLIENT, "queue.config", queue=other, dead_letter_queue=own)
    job = await send(site, other)
    await site.ask(CLIENT, "queue.reject", **await receive(site, other))
    await site.ask(CLIENT, "queue.nack", **await receive(site, own), delay=0)

    await site.ask(ADMIN, "queue.redrive", queue=own, msg_ids=[job])
    await site.ask(CLIENT, "queue.ack", **await receive(site, other), result=SECRET)

    await check_refused(site, "queue.job", msg_id=job)


async def test_source_loses_a_dead_letter_that_is_moved_to_a_third_queue(site, own, other):
    await site.ask(CLIENT, "queue.config", queue=own, dead_letter_queue=f"{own}-dead")
    job = await send(site, own)
    await site.ask(CLIENT, "queue.reject", **await receive(site, own))
    await site.ask(CLIENT, "queue.nack", **await receive(site, f"{own}-dead"), delay=0)

    await move(site, f"{own}-dead", other)
    await site.ask(CLIENT, "queue.ack", **await receive(site, other), result=SECRET)

    await check_refused(site, "queue.job", msg_id=job)


async def test_rows_of_a_batch_omit_what_belongs_to_other_queues(site, own, other):
    await site.ask(LIMITED, "queue.batch.open", name=own)
    endings = {
        "small": ("queue.ack", {"result": SECRET}),
        "large": ("queue.ack", {"result": SECRET * 100}),
        "missing": ("queue.ack", {"result_missing": SECRET}),
        "dead": ("queue.reject", {"reason": SECRET}),
    }
    for key, (operation, fields) in endings.items():
        await send(site, other, batch=own, member=key)
        await site.ask(CLIENT, operation, **await receive(site, other), **fields)
    await send(site, own, batch=own, member="own")
    waiting = asyncio.create_task(site.ask(READER, "queue.batch", name=own, wait=60))
    await site.ask(LIMITED, "queue.ack", **await receive(site, own), result="visible")
    await site.ask(LIMITED, "queue.batch.close", name=own)

    *hidden, shown = (await waiting)["members"]

    assert [row.keys() for row in hidden] == [{"member", "state", "msg_id"}] * len(endings)
    assert (shown["queue"], shown["result"]) == (own, "visible")
    for only in ("done", "failed"):
        assert SECRET not in json.dumps(await site.ask(READER, "queue.batch", name=own, only=only))
    assert json.dumps(await site.ask(CLIENT, "queue.batch", name=own)).count(SECRET) == 103


async def test_running_member_gives_no_access_to_the_batch_of_another_team(site, own, other):
    await site.ask(CLIENT, "queue.batch.open", name=other)
    await send(site, own, batch=other, member="a")
    delivery, member = await receive(site, own), {"queue": own, "payload": 1, "batch": other, "member": "b"}

    await check_refused(site, "queue.push", **member, added_by=delivery)
    await check_refused(site, "queue.ack", **delivery, then=[member])
    await check_refused(site, "queue.batch.open", name=own, parent=other, added_by=delivery)

    await site.ask(LIMITED, "queue.ack", **delivery)
    assert (await site.ask(CLIENT, "queue.batch", name=other))["counts"]["members"] == 1


@pytest.mark.parametrize("place", ["member", "final", "child", "moved"])
async def test_cancel_needs_all_queues_of_the_batch(site, own, other, place):
    finals = [{"queue": other if place == "final" else own, "payload": 1}]
    await site.ask(CLIENT, "queue.batch.open", name=own, final=finals)
    await site.ask(CLIENT, "queue.batch.open", name=f"{own}-child", parent=own)
    batch = f"{own}-child" if place == "child" else own
    await send(site, other if place in ("member", "child") else own, batch=batch, member="a")
    if place == "moved":
        await move(site, own, other)

    await check_refused(site, "queue.batch.cancel", name=own)

    assert (await site.ask(READER, "queue.batch", name=own))["state"] == "open"
    assert (await site.ask(CLIENT, "queue.batch.cancel", name=own))["state"] in ("cancelling", "cancelled")


async def test_pending_list_and_log_omit_the_batches_of_other_teams(site, own, other):
    for name in (other, own):
        await site.ask(CLIENT, "queue.batch.open", name=name, final=[{"queue": other, "payload": SECRET}])
        await send(site, other, batch=name, member=SECRET)
    pending = [each["name"] for each in (await site.ask(READER, "queue.batches", limit=1_000))["batches"]]
    await site.ask(CLIENT, "queue.extend", **(delivery := await receive(site, other)), progress=SECRET)
    await site.ask(CLIENT, "queue.ack", **delivery, result=SECRET)
    for name in (other, own):
        await site.ask(CLIENT, "queue.batch.close", name=name)
        await site.ask(CLIENT, "queue.batch.cancel", name=name)
    # A linearizable read makes this node catch up.
    await site.ask(READER, "queue.batch", name=own)

    limited, whole = [json.dumps(await site.ask(each, "node.log", group="queue")) for each in (READER, CLIENT)]

    assert (own in pending, [name for name in pending if name.startswith(OTHER)]) == (True, [])
    assert (OTHER in limited, SECRET in whole) == (False, False)
    for action in ("open", "close", "cancel"):
        assert f"queue.batch.{action} {own[:20]}" in limited
