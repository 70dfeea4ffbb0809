"""The stampede guard over HTTP: one caller fills, the others wait or come back."""

import asyncio
from typing import Any

from mufakat_server.common.config import load_settings
from mufakat_server.raft.errors import NoLeader
from mufakat_server.services.cache.local import filling
from mufakat_server.services.cache.local.filling import FillLines
from mufakat_server.services.cache.replicated.commands import Fill
from mufakat_server.services.replicated.envelope import encode_command
from mufakat_server.services.replicated.limits import SetLimits
from tests.helpers import eventually
from tests.services.cache.tools import MISS
from tests.services.cluster import Cluster


def lines(cluster: Cluster, node: str = "node1") -> FillLines:
    return cluster.hosts[node].parts[FillLines]


def ask(cluster: Cluster, node: str = "node1", **fields: Any) -> asyncio.Task:
    return asyncio.create_task(cluster.post("/cache/get", {"key": "k", **fields}, node))


async def in_line(cluster: Cluster, count: int, node: str = "node1") -> None:
    """So many callers wait at the node, and nothing is under way."""
    await eventually(
        lambda: (
            lines(cluster, node).waiting == count
            and all(caller.timer for line in lines(cluster, node)._lines.values() for caller in line.callers)
        )
    )


async def test_one_caller_gets_the_lease_and_the_others_are_told_to_come_back(cluster):
    first = await cluster.post("/cache/get", {"key": "k", "wait": 0})
    second = await cluster.post("/cache/get", {"key": "k", "wait": 0}, "node2")
    third = await cluster.get("/cache/read?key=k&wait=0", "node3")

    assert first == {**MISS, "lease": 1, "lease_expires_in_s": 10.0}
    assert second == {**MISS, "filling": True, "retry_in_s": 1.0}
    assert third == {"ok": False, "reason": "not_found", "filling": True, "retry_in_s": 1.0}
    assert cluster.metric("cache_fill_leases") == 1
    assert cluster.metric("cache_leases_granted_total") == 1
    assert cluster.metric("cache_leases_granted_total", "node2") == 0


async def test_waiting_callers_at_every_node_are_served_what_the_one_put(cluster):
    token = (await cluster.post("/cache/get", {"key": "k", "wait": 5}))["lease"]
    waiting = [ask(cluster, node, wait=30) for node in ("node1", "node2", "node2", "node3")]
    for node, count in (("node1", 1), ("node2", 2), ("node3", 1)):
        await in_line(cluster, count, node)
    index = cluster.log.index

    filled = await cluster.post("/cache/put", {"key": "k", "val": [7], "lease": token})
    answers = await asyncio.gather(*waiting)

    assert [(each["val"], each["version"]) for each in answers] == [([7], filled["version"])] * 4
    assert [each["state"] for each in answers] == ["M", "S", "S", "S"]
    # The put, and one question from each of three nodes, however many wait there.
    assert cluster.log.index == index + 4
    assert cluster.metric("cache_fill_waiting") == 0


async def test_a_stampede_costs_an_entry_for_each_round_trip_and_not_for_each_caller(cluster):
    cluster.log.way = asyncio.Event()
    asked = [ask(cluster, wait=0.01) for _ in range(50)]
    await eventually(lambda: lines(cluster).waiting == 50)

    cluster.log.way.set()
    answers = await asyncio.gather(*asked)

    assert sorted("lease" in each for each in answers) == [False] * 49 + [True]
    assert cluster.log.index <= 2


async def test_a_late_fill_is_refused_with_the_reason_and_counted(cluster):
    token = (await cluster.post("/cache/get", {"key": "k", "wait": 0}))["lease"]
    await cluster.post("/cache/put", {"key": "k", "val": "new"}, "node2")

    refused = await cluster.post("/cache/put", {"key": "k", "val": "old", "lease": token}, status=409)

    assert (refused["ok"], refused["reason"], refused["version"]) == (False, "lease_lost", 2)
    assert "read the key again" in refused["detail"]
    assert cluster.metric("cache_leases_lost_total") == 1
    assert (await cluster.post("/cache/get", {"key": "k"}))["val"] == "new"


async def test_who_has_time_left_waits_through_an_election(cluster, monkeypatch):
    """Goal: the lease ends just when there is no leader; who waits hears of the next one and not of an error."""
    monkeypatch.setattr(filling, "RETRY_S", 0.01)
    cluster.log.broken = NoLeader("none")
    patient = ask(cluster, wait=30)
    hasty = asyncio.create_task(cluster.post("/cache/get", {"key": "k", "wait": 0.05}, status=503))

    refused = await hasty
    cluster.log.broken = None

    assert refused["reason"] == "no_leader"
    assert "lease" in await patient
    assert cluster.metric("cache_fill_waiting") == 0


async def test_a_lease_that_ended_while_its_answer_was_on_the_way_is_not_given(cluster):
    cluster.log.way = asyncio.Event()
    asked = ask(cluster, wait=30)
    await eventually(lambda: cluster.log.index == 1)

    put = asyncio.create_task(cluster.post("/cache/put", {"key": "k", "val": 1}, "node2"))
    await eventually(lambda: cluster.log.index == 2)
    cluster.log.way.set()

    assert (await put)["ok"]
    assert (await asked)["val"] == 1
    assert lines(cluster)._given == {}


async def test_callers_ask_again_behind_a_snapshot(cluster):
    """Goal: what ended the lease may lie in what the snapshot skipped."""
    await cluster.post("/cache/get", {"key": "k", "wait": 0})
    waiting = ask(cluster, "node2", wait=30)
    await in_line(cluster, 1, "node2")

    with cluster.replica("node2").behind_a_snapshot():
        await cluster.post("/cache/put", {"key": "k", "val": 1})

    assert (await waiting)["val"] == 1


async def test_a_retry_with_its_key_gets_the_lease_again_at_any_node(cluster):
    """Goal: the answer to the first try was lost on the way to the client; the lease is not."""
    key = {"headers": {"Idempotency-Key": "once"}}
    first = await cluster.post("/cache/get", {"key": "k", "lease_ttl": 60}, **key)
    cluster.log.advance(20_000)

    again = await cluster.post("/cache/get", {"key": "k", "lease_ttl": 60}, "node2", **key)
    same = await cluster.post("/cache/get", {"key": "k", "lease_ttl": 60}, **key)
    other = await cluster.post("/cache/get", {"key": "k", "wait": 0}, "node2")

    assert first == {**MISS, "lease": 1, "lease_expires_in_s": 60.0}
    assert again == same == {**MISS, "lease": 1, "lease_expires_in_s": 40.0, "replayed": True}
    assert "filling" in other
    assert (await cluster.post("/cache/put", {"key": "k", "val": 1, "lease": 1}, "node3"))["ok"]
    assert (await cluster.post("/cache/get", {"key": "k", "wait": 0}, **key))["val"] == 1


async def test_a_retry_that_stands_behind_others_in_line_gets_its_lease(cluster):
    """Goal: one question for all who wait at a node, and still everybody's own lease."""
    await cluster.post("/cache/get", {"key": "k", "lease_ttl": 60}, headers={"Idempotency-Key": "mine"})
    others = [ask(cluster, "node2", wait=30), ask(cluster, "node2", wait=30, lease_ttl=5)]
    await in_line(cluster, 2, "node2")

    again = await cluster.post("/cache/get", {"key": "k", "wait": 30}, "node2", headers={"Idempotency-Key": "mine"})

    assert again["lease"] == 1
    await cluster.post("/cache/put", {"key": "k", "val": 1, "lease": 1})
    assert [(await each)["val"] for each in others] == [1, 1]


async def test_a_retry_in_line_gets_the_lease_that_its_first_try_takes_only_now(cluster):
    """Goal: the node asked for somebody else, and hears that the lease is that of one who waits here."""
    key = {"headers": {"Idempotency-Key": "mine"}}
    token = (await cluster.post("/cache/get", {"key": "k", "wait": 0}, "node3"))["lease"]
    other = ask(cluster, wait=30)
    await in_line(cluster, 1)
    retry = asyncio.create_task(cluster.post("/cache/get", {"key": "k", "wait": 30}, **key))
    await in_line(cluster, 2)
    first = encode_command(Fill("k", "node2", 60_000, "node2:boot", "mine"))
    cluster.replica().before_append = lambda: cluster.log.append(first)

    await cluster.post("/cache/delete", {"key": "k", "lease": token}, "node3")
    lease = (await retry)["lease"]

    await cluster.post("/cache/put", {"key": "k", "val": 1, "lease": lease})
    assert (await other)["val"] == 1


async def test_a_key_that_is_none_is_refused(cluster):
    key = {"Idempotency-Key": "x" * 129}

    refused = await cluster.post("/cache/get", {"key": "k", "wait": 0}, status=400, headers=key)

    assert "Idempotency-Key" in refused["detail"]
    assert cluster.log.index == 0


async def test_callers_are_bounded(cluster, monkeypatch):
    monkeypatch.setattr(filling, "WAITING_MAX", 1)
    await cluster.post("/cache/get", {"key": "k", "wait": 0})
    waiting = ask(cluster, wait=30)
    await in_line(cluster, 1)

    refused = await cluster.post("/cache/get", {"key": "k", "wait": 1}, status=429)

    assert refused["reason"] == "quota"
    await cluster.post("/cache/put", {"key": "k", "val": 1})
    assert (await waiting)["val"] == 1


async def test_leases_of_the_cluster_are_bounded(cluster):
    cluster.log.apply(SetLimits((("fill_leases_max", 1),)))
    cluster.log.apply(Fill("other", "node2", 60_000, "node2:x"))

    assert (await cluster.post("/cache/get", {"key": "k", "wait": 0}, status=429))["reason"] == "quota"


async def test_a_reader_may_wait_for_nothing_because_it_could_not_fill(cluster):
    here = cluster.hosts["node1"]
    here.settings = load_settings(
        {
            "MUFAKAT_NODE_ID": "node1",
            "MUFAKAT_AUTH_TOKENS": "reader:read-only-token-1,client:a-client-token-22",
        }
    )
    reader = {"Authorization": "Bearer read-only-token-1"}
    client = {"Authorization": "Bearer a-client-token-22"}

    refused = await cluster.post("/cache/get", {"key": "k", "wait": 1}, status=403, headers=reader)

    assert refused["reason"] == "forbidden"
    assert "lease" in await cluster.post("/cache/get", {"key": "k", "wait": 0}, headers=client)
