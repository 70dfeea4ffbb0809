"""Tests the lock routes: errors, times, waiting and metrics. `tests/released` covers the normal cases."""

import asyncio

import pytest

from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.lock.replicated.commands import Acquire
from tests.helpers import eventually
from tests.services.lock.driver import in_line
from tests.tiers import STREAM_AT_NIGHT


class TestErrors:
    @STREAM_AT_NIGHT
    @pytest.mark.parametrize(
        ("path", "body", "named"),
        [
            ("/lock/acquire", {"client_id": "c"}, "key"),
            ("/lock/acquire", {"key": "k"}, "client_id"),
            ("/lock/acquire", {"key": "k", "name": "k", "client_id": "c"}, "name"),
            ("/lock/acquire", {"key": "k", "client_id": "c", "owner": "c"}, "owner"),
            ("/lock/acquire", {"key": "k" * 257, "client_id": "c"}, "key"),
            ("/lock/acquire", {"key": "k", "owner": "c" * 10_000}, "owner"),
            ("/lock/acquire", {"key": "k\n", "client_id": "c"}, "key"),
            ("/lock/acquire", {"key": "k ", "client_id": "c"}, "key"),
            ("/lock/acquire", {"name": "\u00a0k", "client_id": "c"}, "name"),
            ("/lock/acquire", {"key": "k", "client_id": "c", "mode": "Y"}, "mode"),
            ("/lock/acquire", {"key": "k", "client_id": "c", "period": ""}, "period"),
            ("/lock/acquire", {"key": "k", "client_id": "c", "period": "2026-12-20 "}, "period"),
            ("/lock/acquire", {"key": "k", "client_id": "c", "period": 20}, "period"),
            ("/lock/acquire", {"key": "k", "client_id": "c", "slots": 0}, "slots"),
            ("/lock/acquire", {"key": "k", "client_id": "c", "slots": 3, "take": 4}, "take"),
            ("/lock/acquire", {"key": "k", "client_id": "c", "take": 2}, "slots"),
            ("/lock/acquire", {"key": "k", "client_id": "c", "slots": 3, "mode": "S"}, "mode"),
            ("/lock/acquire_many", {"client_id": "c"}, "locks"),
            ("/lock/acquire_many", {"client_id": "c", "locks": []}, "locks"),
            ("/lock/acquire_many", {"client_id": "c", "locks": [{"key": "k"}] * 2}, "locks"),
            ("/lock/acquire_many", {"client_id": "c", "locks": [{"key": "k", "slots": 2}]}, "locks[0].slots"),
            ("/lock/acquire_many", {"client_id": "c", "locks": [{"key": str(n)} for n in range(33)]}, "locks"),
            ("/lock/acquire_many", {"locks": [{"key": "k"}]}, "client_id"),
            ("/lock/release", {"key": "k"}, "client_id"),
            ("/lock/release", {"key": "k", "client_id": "c", "done": "yes"}, "done"),
            ("/lock/renew", {"key": "k", "client_id": "c"}, "ttl"),
            ("/lock/validate", {"key": "k", "token": 0}, "token"),
            ("/lock/force_release", {}, "key"),
            ("/lock/force_release", {"key": "k", "client_id": "c", "owner": "c"}, "owner"),
        ],
    )
    async def test_bad_field_is_named_and_no_entry_is_written(self, cluster, path, body, named):
        answer = await cluster.post(path, body, status=400)

        assert answer["reason"] == "bad_request"
        assert f"`{named}`" in answer["detail"]
        assert cluster.log.index == 0

    @pytest.mark.parametrize(
        ("held", "asked", "cause"),
        [
            ({"period": "a"}, {"period": "b"}, "not for this `period`"),
            ({"slots": 3}, {"slots": 3, "take": 2}, "a smaller `take`"),
        ],
    )
    async def test_conflict_with_own_hold_names_the_cause(self, cluster, held, asked, cause):
        cluster.log.apply(RaiseVersion(KNOWN))
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "c", **held})

        answer = await cluster.post("/lock/acquire", {"key": "k", "client_id": "c", **asked})

        assert answer["reason"] == "locked"
        assert cause in answer["detail"]

    @pytest.mark.parametrize(
        ("query", "named"),
        [
            ("status", "key"),
            ("status?key=a&name=a", "name"),
            ("status?keys=a", "keys"),
            ("list?limit=ten", "limit"),
            ("list?sort=waiting&after=report-3", "after"),
            ("graph?key=a&owner=b", "client_id"),
            ("graph?key=a&after=b", "after"),
        ],
    )
    async def test_bad_query_is_rejected(self, cluster, query, named):
        answer = await cluster.get(f"/lock/{query}", status=400)

        assert answer["reason"] == "bad_request"
        assert f"`{named}`" in answer["detail"]

    async def test_full_wait_list_returns_429_with_retry_after(self, cluster):
        cluster.log.apply(SetLimits((("waiters_per_key_max", 0),)))
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})

        body = {"key": "k", "client_id": "b", "wait": 5}
        async with cluster.clients["node1"].post("/lock/acquire", json=body) as response:
            answer = await response.json()

        assert (response.status, answer["reason"]) == (429, "quota")
        assert "wait list" in answer["detail"]
        assert "Retry-After" in response.headers

    async def test_existing_lock_with_a_trailing_space_can_be_renewed_and_released(self, cluster):
        cluster.log.apply(Acquire("k ", "c", True, None))

        await cluster.post("/lock/renew", {"key": "k ", "client_id": "c", "ttl": 5})
        assert (await cluster.get("/lock/status?key=k+"))["held"]
        await cluster.post("/lock/release", {"key": "k ", "client_id": "c"})
        assert not (await cluster.get("/lock/status?key=k+"))["held"]

    async def test_generated_dogpile_names_may_end_with_a_space(self, cluster):
        """dogpile.cache builds keys from function arguments, and the library uses these keys as lock names."""
        granted = await cluster.post("/lock/acquire", {"key": "dogpile:app:find|Anna ", "client_id": "c"})

        assert granted["ok"]


class TestResponses:
    async def test_expiry_is_reported_in_seconds_from_now(self, cluster):
        """A tiny TTL is rounded up, because a hold with a TTL of 0 ms would expire immediately."""
        tiny = await cluster.post("/lock/acquire", {"key": "tiny", "client_id": "a", "ttl": 0.0001})
        granted = await cluster.post("/lock/acquire", {"key": "k", "client_id": "a", "ttl": 2.5})
        cluster.log.advance(1_000)
        refused = await cluster.post("/lock/acquire", {"key": "k", "client_id": "b"})
        renewed = await cluster.post("/lock/renew", {"key": "k", "client_id": "a", "ttl": 0.25})

        assert (tiny["expires_in_s"], granted["expires_in_s"]) == (0.001, 2.5)
        assert [held["expires_in_s"] for held in refused["holders"]] == [1.5]
        assert renewed == {"ok": True, "token": 2, "mode": "exclusive", "expires_in_s": 0.25}

    async def test_reads_are_linearizable(self, cluster):
        """Each read requests a read index first."""
        for path in ("/lock/status?key=k", "/lock/list"):
            await cluster.get(path, node="node2")
        await cluster.post("/lock/validate", {"key": "k", "token": 1}, node="node2")

        assert cluster.replica("node2").read_rounds == 3


class TestWaiting:
    async def test_waiter_is_shown_in_the_status_and_answered_by_a_release_at_another_node(self, cluster):
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a", "ttl": 60})
        body = {"key": "k", "client_id": "b", "wait": 30, "ttl": 5}
        waiting = asyncio.create_task(cluster.post("/lock/acquire", body, node="node2"))
        await in_line(cluster, 1)
        cluster.log.advance(10_000)

        status = await cluster.get("/lock/status?key=k")
        await cluster.post("/lock/release", {"key": "k", "client_id": "a"})

        assert [held["expires_in_s"] for held in status["holders"]] == [50]
        assert status["waiters"] == [{"owner": "b", "mode": "exclusive", "node": "node2", "deadline_in_s": 20}]
        assert await waiting == {"ok": True, "token": 2, "mode": "exclusive", "expires_in_s": 5}

    @pytest.mark.long
    async def test_a_repeated_idempotency_key_joins_the_wait(self, cluster):
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        body = {"key": "k", "client_id": "b", "wait": 60}
        headers = {"Idempotency-Key": "one"}
        first = asyncio.create_task(cluster.post("/lock/acquire", body, headers=headers))
        await in_line(cluster, 1)
        again = asyncio.create_task(cluster.post("/lock/acquire", body, headers=headers, node="node2"))
        await eventually(lambda: len(cluster.machine._tables.waiter_of("k", "b").listeners) == 2)

        await cluster.post("/lock/release", {"key": "k", "client_id": "a"})

        assert await first == await again
        assert cluster.machine.status("k")["queue_length"] == 0


async def test_waiter_on_another_node_learns_that_the_period_is_done(cluster):
    cluster.log.apply(RaiseVersion(KNOWN))
    body = {"key": "k", "client_id": "a", "period": "2026-12-20"}
    await cluster.post("/lock/acquire", body)
    waiting = asyncio.create_task(cluster.post("/lock/acquire", {**body, "client_id": "b", "wait": 60}, "node2"))
    await in_line(cluster, 1)

    await cluster.post("/lock/release", {"key": "k", "client_id": "a", "done": True})

    assert await waiting == {"ok": False, "reason": "done"}


async def test_a_release_with_done_needs_a_period(cluster):
    cluster.log.apply(RaiseVersion(KNOWN))
    await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})

    answer = await cluster.post("/lock/release", {"key": "k", "client_id": "a", "done": True}, status=400)

    assert "`done`" in answer["detail"]


async def test_replayed_rejection_advises_to_use_a_new_key(cluster):
    await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
    body, headers = {"key": "k", "client_id": "b"}, {"Idempotency-Key": "one"}
    first = await cluster.post("/lock/acquire", body, headers=headers)

    again = await cluster.post("/lock/acquire", body, headers=headers, node="node2")

    assert "detail" not in first
    assert (again["reason"], again["replayed"]) == ("locked", True)
    assert "new key" in again["detail"]


async def test_request_is_counted_on_the_node_that_served_it(cluster):
    await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
    await cluster.post("/lock/acquire", {"key": "k", "client_id": "b"})
    await cluster.post("/lock/release", {"key": "k", "client_id": "a"})
    await cluster.post("/lock/release", {"key": "k", "client_id": "a"})
    await cluster.post("/lock/acquire", {"key": "k", "client_id": "a", "mode": "S"})
    await cluster.post("/lock/acquire", {"key": "k", "client_id": "a", "wait": 1}, status=409)

    served = cluster.hosts["node1"].metrics.served
    elsewhere = cluster.hosts["node2"].metrics.served
    assert (served.locks_acquired, served.locks_failed, served.locks_released) == (2, 2, 1)
    assert (elsewhere.locks_acquired, elsewhere.locks_failed) == (0, 0)
    assert [cluster.metric(name) for name in ("lock_deadlocks_total", "locks_held", "lock_waiters")] == [1, 1, 0]
