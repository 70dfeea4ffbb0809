"""Tests stampede protection over HTTP. One caller gets a fill lease to compute the value, and the others wait."""

import asyncio
from typing import Any

import pytest

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.settings.tokens import Tokens
from mufakat_server.raft.errors import NoLeader
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.cache.local import filling, renewals
from mufakat_server.services.cache.replicated.commands import Fill
from tests.helpers import eventually
from tests.services.cache.tools import MISS, coordinator
from tests.services.cluster import Cluster


def ask(cluster: Cluster, node: str = "node1", **fields: Any) -> asyncio.Task:
    return asyncio.create_task(cluster.post("/cache/get", {"key": "k", **fields}, node))


async def in_line(cluster: Cluster, count: int, node: str = "node1") -> None:
    """Waits until `count` callers are waiting at the node and no `Fill` is in progress."""
    fills = coordinator(cluster, node)
    lists = fills._wait_lists.values()
    await eventually(lambda: fills.waiting == count and all(each.timer for line in lists for each in line.callers))


async def test_one_caller_gets_the_lease_until_the_key_is_written(cluster):
    first = await cluster.post("/cache/get", {"key": "k", "wait": 0})
    second = await cluster.post("/cache/get", {"key": "k", "wait": 0}, "node2")
    third = await cluster.get("/cache/read?key=k&wait=0", "node3")

    assert first == {**MISS, "lease": 1, "fill": 1, "lease_expires_in_s": 10.0}
    assert second == {**MISS, "filling": True, "fill": 1, "retry_in_s": 1.0}
    assert third == {"ok": False, "reason": "not_found", "filling": True, "fill": 1, "retry_in_s": 1.0}
    assert cluster.metric("cache_fill_leases") == 1
    assert [cluster.metric("cache_leases_granted_total", node) for node in ("node1", "node2")] == [1, 0]

    written = await cluster.post("/cache/put", {"key": "k", "val": "new"}, "node2")
    refused = await cluster.post("/cache/put", {"key": "k", "val": "old", "lease": 1}, status=409)

    assert (refused["reason"], refused["version"]) == ("lease_lost", written["version"])
    assert cluster.metric("cache_leases_lost_total") == 1


async def test_waiting_callers_on_all_nodes_get_the_filled_value(cluster):
    token = (await cluster.post("/cache/get", {"key": "k", "wait": 5}))["lease"]
    waiting = [ask(cluster, node, wait=30) for node in ("node1", "node2", "node2", "node3")]
    for node, count in (("node1", 1), ("node2", 2), ("node3", 1)):
        await in_line(cluster, count, node)
    index = cluster.log.index

    filled = await cluster.post("/cache/put", {"key": "k", "val": [7], "lease": token})
    answers = await asyncio.gather(*waiting)

    assert [(each["val"], each["version"]) for each in answers] == [([7], filled["version"])] * 4
    assert [each["state"] for each in answers] == ["M", "S", "S", "S"]
    # One entry for the put and one `Fill` per node, regardless of the number of callers.
    assert cluster.log.index == index + 4
    assert cluster.metric("cache_fill_waiting") == 0


@pytest.mark.long
async def test_stampede_costs_one_entry_per_round_trip_and_not_per_caller(cluster):
    cluster.log.way = asyncio.Event()
    asked = [ask(cluster, wait=0.01) for _ in range(50)]
    await eventually(lambda: coordinator(cluster).waiting == 50)

    cluster.log.way.set()
    answers = await asyncio.gather(*asked)

    assert sorted("lease" in each for each in answers) == [False] * 49 + [True]
    assert cluster.log.index <= 2


async def test_caller_with_time_left_waits_through_an_election(cluster, monkeypatch):
    """A caller gets `no_leader` only if its `wait` ends before a leader is elected."""
    monkeypatch.setattr(filling, "RETRY_S", 0.01)
    cluster.log.broken = NoLeader("none")
    patient = ask(cluster, wait=30)
    hasty = asyncio.create_task(cluster.post("/cache/get", {"key": "k", "wait": 0.05}, status=503))

    refused = await hasty
    cluster.log.broken = None

    assert refused["reason"] == "no_leader"
    assert "lease" in await patient
    assert cluster.metric("cache_fill_waiting") == 0


async def test_lease_that_ends_before_its_response_is_sent_is_not_returned(cluster):
    cluster.log.way = asyncio.Event()
    asked = ask(cluster, wait=30)
    await eventually(lambda: cluster.log.index == 1)

    put = asyncio.create_task(cluster.post("/cache/put", {"key": "k", "val": 1}, "node2"))
    await eventually(lambda: cluster.log.index == 2)
    cluster.log.way.set()

    assert (await put)["ok"]
    assert (await asked)["val"] == 1
    assert coordinator(cluster)._held_leases == {}


async def test_callers_check_again_after_a_snapshot_is_installed(cluster):
    """The snapshot may skip the entry that ended the lease."""
    await cluster.post("/cache/get", {"key": "k", "wait": 0})
    waiting = ask(cluster, "node2", wait=30)
    await in_line(cluster, 1, "node2")

    with cluster.replica("node2").behind_a_snapshot():
        await cluster.post("/cache/put", {"key": "k", "val": 1})

    assert (await waiting)["val"] == 1


async def test_retry_with_the_same_key_gets_the_same_lease_on_any_node(cluster):
    """A lost response must not cost the client its lease."""
    key = {"headers": {"Idempotency-Key": "once"}}
    first = await cluster.post("/cache/get", {"key": "k", "lease_ttl": 60}, **key)
    cluster.log.advance(20_000)

    again = await cluster.post("/cache/get", {"key": "k", "lease_ttl": 60}, "node2", **key)
    same = await cluster.post("/cache/get", {"key": "k", "lease_ttl": 60}, **key)
    other = await cluster.post("/cache/get", {"key": "k", "wait": 0}, "node2")

    assert first == {**MISS, "lease": 1, "fill": 1, "lease_expires_in_s": 60.0}
    assert again == same == {**MISS, "lease": 1, "fill": 1, "lease_expires_in_s": 40.0, "replayed": True}
    assert "filling" in other
    assert (await cluster.post("/cache/put", {"key": "k", "val": 1, "lease": 1}, "node3"))["ok"]
    assert (await cluster.post("/cache/get", {"key": "k", "wait": 0}, **key))["val"] == 1


async def test_retry_behind_other_waiting_callers_gets_its_lease(cluster):
    """A node sends one `Fill` for all its waiting callers, but each caller must still get its own lease."""
    await cluster.post("/cache/get", {"key": "k", "lease_ttl": 60}, headers={"Idempotency-Key": "mine"})
    others = [ask(cluster, "node2", wait=30), ask(cluster, "node2", wait=30, lease_ttl=5)]
    await in_line(cluster, 2, "node2")

    again = await cluster.post("/cache/get", {"key": "k", "wait": 30}, "node2", headers={"Idempotency-Key": "mine"})

    assert again["lease"] == 1
    await cluster.post("/cache/put", {"key": "k", "val": 1, "lease": 1})
    assert [(await each)["val"] for each in others] == [1, 1]


async def test_waiting_retry_gets_the_lease_of_its_delayed_first_attempt(cluster):
    """The node sends a `Fill` for another caller and learns that the lease belongs to the waiting retry."""
    key = {"headers": {"Idempotency-Key": "mine"}}
    token = (await cluster.post("/cache/get", {"key": "k", "wait": 0}, "node3"))["lease"]
    other = ask(cluster, wait=30)
    await in_line(cluster, 1)
    retry = asyncio.create_task(cluster.post("/cache/get", {"key": "k", "wait": 30}, **key))
    await in_line(cluster, 2)
    first = encode_command(Fill("k", "node2", 60_000, "node2:boot", "mine"))
    cluster.replica().before_append = lambda: cluster.log.commit(first)

    await cluster.post("/cache/delete", {"key": "k", "lease": token}, "node3")
    lease = (await retry)["lease"]

    await cluster.post("/cache/put", {"key": "k", "val": 1, "lease": lease})
    assert (await other)["val"] == 1


async def test_invalid_idempotency_key_is_rejected(cluster):
    key = {"Idempotency-Key": "x" * 129}

    refused = await cluster.post("/cache/get", {"key": "k", "wait": 0}, status=400, headers=key)

    assert "Idempotency-Key" in refused["detail"]
    assert cluster.log.index == 0


async def test_waiting_callers_and_leases_are_limited(cluster, monkeypatch):
    monkeypatch.setattr(filling, "WAITING_MAX", 1)
    cluster.log.apply(SetLimits((("fill_leases_max", 1),)))
    await cluster.post("/cache/get", {"key": "k", "wait": 0})
    assert (await cluster.post("/cache/get", {"key": "other", "wait": 0}, status=429))["reason"] == "quota"
    waiting = ask(cluster, wait=30)
    await in_line(cluster, 1)

    refused = await cluster.post("/cache/get", {"key": "k", "wait": 1}, status=429)
    assert (refused["reason"], refused["limit"], refused["limit_value"]) == ("quota", "node_waiting_max", 1)
    await cluster.post("/cache/put", {"key": "k", "val": 1})
    assert (await waiting)["val"] == 1


async def test_a_node_with_too_many_open_renewals_names_its_limit(cluster, monkeypatch):
    monkeypatch.setattr(renewals, "OPEN_MAX", 0)
    lease = (await cluster.post("/cache/get", {"key": "k", "wait": 0}))["lease"]

    refused = await cluster.post("/cache/renew", {"key": "k", "lease": lease, "lease_ttl": 5, "wait": 1}, status=429)

    assert (refused["reason"], refused["limit"], refused["limit_value"]) == ("quota", "node_renewals_max", 0)


@pytest.mark.long
async def test_reader_role_cannot_wait_because_it_cannot_fill(cluster):
    tokens = "reader:read-only-token-1,client:a-client-token-22"
    context = cluster.hosts["node1"]
    context.settings = load_settings({"MUFAKAT_NODE_ID": "node1", "MUFAKAT_AUTH_TOKENS": tokens})
    context.tokens = Tokens(context.settings.auth_tokens)
    reader = {"Authorization": "Bearer read-only-token-1"}
    client = {"Authorization": "Bearer a-client-token-22"}

    refused = await cluster.post("/cache/get", {"key": "k", "wait": 1}, status=403, headers=reader)

    assert refused["reason"] == "forbidden"
    assert "lease" in await cluster.post("/cache/get", {"key": "k", "wait": 0}, headers=client)
