"""Tests that a client notices long before its next renewal that the cluster has lost its lock."""

import asyncio

import pytest

import mufakat.sync
from mufakat._locking import hold_checks
from tests.helpers import WITHIN_SECONDS, eventually
from tests.library.scripted import NO_LEADER, NOT_HELD, granted, scripted

TTL = 3_600


@pytest.fixture
def frequent_checks(monkeypatch):
    monkeypatch.setattr(hold_checks, "CHECK_SECONDS", 0.01)


@pytest.mark.parametrize(
    "verdict", [NOT_HELD, (409, {"reason": "fenced", "detail": ""}), {"owner": "another one with the same token"}]
)
async def test_lock_is_checked_after_an_outage_that_is_longer_than_a_call(monkeypatch, verdict):
    monkeypatch.setattr(hold_checks, "CHECK_SECONDS", TTL)
    for module in (hold_checks, mufakat.locks):
        monkeypatch.setattr(module, "RECHECK_SECONDS", 0.01)
    async with scripted(lock_validate=NO_LEADER) as (client, node):
        held = await client.lock("a", ttl=TTL).acquire()
        client.calls.seconds = 0.04

        await node.asked[0].socket.close()
        await node.wait_asked("lock.validate", 3)
        assert not held.lost
        node.script["lock_validate"] = verdict

        assert await held.sleep_or_lost(WITHIN_SECONDS)


async def test_one_request_covers_all_locks_and_a_later_lock_hides_no_loss(frequent_checks):
    owners = {}

    def grant(asked):
        if asked.body["key"] == "after the restore":
            del owners["b"], owners["c"]
        owners[asked.body["key"]] = asked.body["client_id"]
        return granted(token=asked.number)

    def validate(asked):
        return {"owner": owners[asked.body["key"]]} if asked.body["key"] in owners else NOT_HELD

    async with scripted(lock_acquire=grant, lock_validate=validate) as (client, node):
        holds = [await client.lock(key, ttl=TTL).acquire() for key in "abc"]
        await eventually(lambda: node.values_of("lock.validate", "key")[-5:] == ["c"] * 5)

        holds.append(await client.lock("after the restore", ttl=TTL).acquire())

        await eventually(lambda: [each.lost for each in holds] == [False, True, True, False])


async def test_check_that_crosses_the_release_reports_no_loss(frequent_checks):
    async with scripted(lock_release=None) as (client, node):
        holds = {key: await client.lock(key, ttl=TTL).acquire() for key in "ab"}
        check = await node.wait_asked("lock.validate")
        releasing = asyncio.create_task(holds[check.body["key"]].release())
        release = await node.wait_asked("lock.release")
        node.script["lock_release"] = {}

        await check.answer(**NOT_HELD)
        await release.answer()

        assert await releasing


@pytest.mark.parametrize("kind", ["lock", "semaphore", "several", "leader"])
async def test_loss_is_noticed_without_a_lost_connection(mk, other, key, frequent_checks, kind):
    lock = {
        "lock": mk.lock(key, ttl=TTL),
        "semaphore": mk.lock(key, ttl=TTL, slots=2),
        "several": mk.locks(key, f"{key}2", ttl=TTL),
        "leader": mk.lock(key, ttl=TTL).for_leading(),
    }[kind]
    held = await lock.acquire()
    await eventually(lambda: mk.hold_checker._holds[held])

    await other.ask("lock.force_release", {"key": key})

    assert await held.sleep_or_lost(WITHIN_SECONDS)


def test_sync_client_notices_the_loss(node, key, frequent_checks):
    with mufakat.sync.connect(node) as client, client.lock(key, ttl=TTL).lead() as held:
        client.ask("lock.force_release", {"key": key})

        assert held.sleep_or_lost(WITHIN_SECONDS)
