"""Targeted cache scenarios that run after all faults are healed and before the final probe.

    invalidation       all nodes cache a line, one node is partitioned or frozen, and the line is changed
    old read lease     a partitioned node serves under its read lease during a leader change or a retried write
    sharer             a key is created, changed or removed while a sharer is partitioned
    abandoned lease    clients request a fill lease (the right to compute a value) and disconnect early
    waiting readers    a reader waits at each node while another client fills the key

A trial returns False if it was disturbed, for example by a leader change, and must be repeated.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from tests.simulation.clients.cache_clients import CacheProbe
from tests.simulation.clients.client import NotDone, Unknown
from tests.simulation.clients.disconnecting_clients import REQUEST_S, DisconnectingClient, freeze_briefly, leadership
from tests.simulation.clients.invalidation_scenarios import (
    LATE_US,
    InvalidationScenario,
    OldLeaseScenario,
    SharerScenario,
)
from tests.simulation.clients.redis_clients import every_node_serves_redis

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Time that a client gives the other clients to send their requests.
LOOK_S = 0.1
#: An undelivered fill lease must pass to the next caller within `GIVEN_BACK_S`, long before it expires. A waiting
#: reader must receive the filled value within `TOLD_S`.
LEAVERS, LEASE_S, GIVEN_BACK_S, TOLD_S, WAIT_S = 4, 20.0, 2.5, 2.5, 5.0


async def old_value_is_not_served(run: Run, probe: CacheProbe) -> bool:
    return await _replace(InvalidationScenario, run, probe)


async def old_read_leases_are_respected(run: Run, probe: CacheProbe) -> bool:
    return await _replace(OldLeaseScenario, run, probe)


async def sharers_are_respected(run: Run, probe: CacheProbe) -> bool:
    return not run.plan.shares or await _replace(SharerScenario, run, probe)


async def _replace(kind: type[InvalidationScenario], run: Run, probe: CacheProbe) -> bool:
    """Runs a scenario that changes a cached line. The responses are checked at the end of the run."""
    leader = run.world.leader("cache")
    if leader is None:
        return False
    if len(run.world.nodes) >= kind.NODES_MIN:
        await kind(run, probe.new_key(), leader.name).run()
    return True


async def undelivered_lease_is_released(run: Run, probe: CacheProbe) -> bool:
    """Clients request a fill lease and disconnect. If the lease reached no client, the next caller must get it
    soon."""
    random, key, before = probe.random, f"left {probe.new_key()}", leadership(run, "cache")
    names = tuple(run.world.nodes)
    body = {"key": key, "lease_ttl": LEASE_S, "wait": random.choice((0.0, WAIT_S))}
    leavers = [DisconnectingClient(run, f"leaver{probe.new_key()}", random.choice(names)) for _ in range(LEAVERS)]
    leaving = [each.ask_and_leave("/cache/get", body, random.random() * REQUEST_S / 2) for each in leavers]
    await asyncio.gather(freeze_briefly(run, names, probe), *leaving)
    if any(each.may_know for each in leavers):
        return True
    asked_us = probe.now_us
    try:
        told = await probe.ask("/cache/get", {**body, "wait": WAIT_S}, wait_s=WAIT_S)
    except NotDone, Unknown:
        return False
    late_s = (probe.now_us - asked_us) / 1_000_000
    if leadership(run, "cache") != before:
        return False
    if any(each.may_know for each in leavers):
        run.world.count("cache: left with a lease")
        return True
    if "lease" not in told or late_s > GIVEN_BACK_S:
        run.fail(f"who asked for the lease of {key} left before, and after {late_s} s the next was told {told}")
    run.world.count("cache: left without a lease")
    return True


async def a_retry_keeps_its_lease(run: Run, probe: CacheProbe) -> bool:
    """Checks that a lease delivered to a retry stays valid when the abandoned first request is applied later.

    The client sends a request to a slow node and disconnects. It receives the lease from the leader, to which it
    sends the same idempotency key.
    """
    leader, before, random = run.world.leader("cache"), leadership(run, "cache"), probe.random
    others = [name for name in run.world.nodes if leader is not None and name != leader.name]
    if leader is None or len(run.world.nodes) < 3:
        return leader is not None
    late = run.world.nodes[random.choice(others)]
    links = [run.world.network.link(late.host, each.host) for each in run.world.nodes.values() if each is not late]
    delays = [each.delay_us for each in links]
    for each in links:
        each.delay_us = LATE_US
    claim = probe.new_key()
    body = {"key": f"retried {claim}", "lease_ttl": LEASE_S, "wait": WAIT_S}
    first, second = (
        DisconnectingClient(run, f"first {claim}", late.name),
        DisconnectingClient(run, f"second {claim}", leader.name),
    )
    asking = first.ask_and_leave("/cache/get", body, random.random() * REQUEST_S * 2, claim)
    try:
        _, told = await asyncio.gather(asking, second.ask("/cache/get", body, wait_s=WAIT_S, key=claim))
        await asyncio.sleep(LATE_US[1] / 500_000)
        lease = told.get("lease")
        put = await second.ask("/cache/put", {"key": body["key"], "val": "filled", "lease": lease or 1})
    except NotDone, Unknown:
        return False
    finally:
        for each, delay_us in zip(links, delays, strict=True):
            each.delay_us = delay_us
    if leadership(run, "cache") != before or lease is None:
        return False
    if not put["ok"]:
        run.fail(f"{second.name} was told the lease {lease} of {body['key']}, and its put was refused: {put}")
    run.world.count("cache: a retry kept its lease")
    return True


async def waiting_readers_get_the_value(run: Run, probe: CacheProbe) -> bool:
    """Checks that readers waiting at every node receive a filled value promptly."""
    key, before = f"awaited {probe.new_key()}", leadership(run, "cache")
    body = {"key": key, "lease_ttl": LEASE_S, "wait": WAIT_S}
    try:
        lease = (await probe.ask("/cache/get", body)).get("lease")
        readers = [DisconnectingClient(run, f"reader{probe.new_key()}", node) for node in run.world.nodes]
        reading = [asyncio.create_task(_read(each, body), name=each.name) for each in readers]
        await asyncio.sleep(LOOK_S)
        await probe.ask("/cache/put", {"key": key, "val": "filled", "lease": lease})
        filled_us = probe.now_us
    except NotDone, Unknown:
        return False
    told_us = [await each for each in reading]
    if leadership(run, "cache") != before or lease is None or -1 in told_us:
        return False
    late_s = (max(told_us) - filled_us) / 1_000_000
    if late_s > TOLD_S:
        run.fail(f"{key} was filled, and a reader that waited for it was told so {late_s} s later")
    run.world.count("cache: waited for a value")
    return True


async def _read(reader: DisconnectingClient, body: dict[str, object]) -> int:
    """Returns the time at which the reader received any response, or -1 if it received none."""
    try:
        await reader.ask("/cache/get", body, wait_s=WAIT_S)
    except NotDone, Unknown:
        return -1
    return reader.now_us


TRIALS = (
    old_value_is_not_served, old_read_leases_are_respected, undelivered_lease_is_released, a_retry_keeps_its_lease,
    waiting_readers_get_the_value,
    every_node_serves_redis, sharers_are_respected,
)  # fmt: skip
