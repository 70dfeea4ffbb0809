"""Tests the methods of `Queue` for schedules."""

import pytest

import mufakat
import mufakat.sync
from tests.library.scripted import scripted

#: The responses to the field `queue` of `queue.unschedule`, from a node of 0.5.0 and from a newer node of its group.
OLDER = {
    "older node": (400, {"reason": "bad_request", "detail": "There is no field `queue`."}),
    "older group": (503, {"reason": "not_ready", "detail": "Upgrade all nodes first."}),
}


def listed(queue, version="1"):
    return {"ok": True, "schedules": [{"name": "nightly", "queue": queue, "version": version}], "next": None}


async def test_options_of_a_schedule_reach_the_cluster(mk, key):
    options = {"every": 3_600, "missed": "all", "delay": 5, "priority": 3, "ttl": 60, "group": "g", "dedup_id": "d"}
    await mk.queue(key).schedule(key, payload=1, **options)

    (schedule,) = (await mk.ask("queue.schedules", {"prefix": key}, changes=False))["schedules"]
    assert {name: schedule[name] for name in options} == options
    assert [(each.group, each.dedup_id, each.skipped) for each in await mk.queue(key).schedules()] == [("g", "d", 0)]


async def test_queue_neither_replaces_nor_deletes_the_schedule_of_another_queue(mk, key):
    backups, reports = mk.queue(f"{key}-backups"), mk.queue(f"{key}-reports")
    await reports.schedule(f"{key}-longer", payload=1, every=3_600)
    await backups.schedule(key, payload="save", every=3_600)

    with pytest.raises(mufakat.Refused, match="-backups` already has a schedule"):
        await reports.schedule(key, payload="print", every=3_600)
    assert not await reports.unschedule(key)

    assert [each.payload for each in await backups.schedules()] == ["save"]
    assert await backups.unschedule(key)
    await reports.schedule(key, payload="print", every=3_600)


async def test_only_its_own_queue_pauses_and_resumes_a_schedule(mk, key):
    queue, other = mk.queue(key), mk.queue(f"{key}-other")
    due = await queue.schedule(key, payload=1, every=3_600)

    await queue.pause_schedule(key)
    for change in (other.pause_schedule, other.resume_schedule):
        with pytest.raises(mufakat.Refused, match="has no schedule"):
            await change(key)

    assert due == await queue.schedule(key, payload=1, every=3_600)
    assert [(True, None)] == [(each.paused, each.next) for each in await queue.schedules()]
    assert due == await queue.resume_schedule(key)


@pytest.mark.parametrize("refusal", OLDER.values(), ids=list(OLDER))
@pytest.mark.parametrize(("owner", "versions"), [("reports", ["1", "2"]), ("backups", ["1"])])
async def test_unschedule_relies_on_the_version_during_an_upgrade(refusal, owner, versions):
    """After the first listing, the queue `owner` replaces the schedule."""
    listings = iter((listed("reports"), listed(owner, "2")))

    def unschedule(asked):
        if "queue" in asked.body:
            return refusal
        return (
            {"ok": True, "deleted": True} if asked.body["if_version"] == "2" else {"ok": False, "reason": "changed"}
        )

    async with scripted(queue_schedules=lambda _: next(listings), queue_unschedule=unschedule) as (client, node):
        assert await client.queue("reports").unschedule("nightly") == (owner == "reports")

    assert [each.body["if_version"] for each in node.of("queue.unschedule")[1:]] == versions
