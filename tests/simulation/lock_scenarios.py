"""Targeted lock scenarios that run after all faults are healed, because random faults rarely produce them."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from tests.simulation.client import Client, NotDone, Unknown
from tests.simulation.lock_invariants import CLEARED_US

if TYPE_CHECKING:
    from tests.simulation.run import Run

#: The hold and the wait outlast the scenario.
WAIT_S = 30.0
#: Time for a request to enter the wait list, and for a killed node to start again.
ENTER_S, RESTART_S = 0.3, 1.0
#: A lock with this TTL must outlast a much longer sleep of the host.
TTL_S, SLEEP_S = 3.0, 30.0


async def node_dies_while_its_client_waits(run: Run, probe: Client) -> bool:
    """Kills a follower, and restarts it at once or later. `LockInvariants` checks that its waiter is removed."""
    leader = run.world.leader("lock")
    followers = [node for node in run.world.nodes.values() if node is not leader]
    if leader is None or len(followers) < 2:
        return leader is not None
    node, key = probe.random.choice(followers), probe.new_key()

    async def acquire(client: Client, at: str) -> None:
        client.node, body = at, {"key": key, "client_id": client.name, "ttl": WAIT_S, "wait": WAIT_S}
        with suppress(NotDone, Unknown, TimeoutError):
            await client.post_within(WAIT_S, "/lock/acquire", body)

    await acquire(probe, leader.name)
    waiter = Client(run, f"waiter of {key}")
    waiter.process.start(acquire(waiter, node.name), waiter.name)
    await asyncio.sleep(ENTER_S)
    run.lines.restarted_us = probe.now_us + round(RESTART_S * 1_000_000)
    node.kill()
    if probe.random.random() < 0.5:
        node.start()
    await asyncio.sleep(RESTART_S + CLEARED_US / 1_000_000 + ENTER_S)
    if not node.is_running:
        node.start()
    return True


async def host_sleeps_while_a_lock_is_held(run: Run, probe: Client) -> bool:
    """Suspends all nodes for longer than the TTL of a lock. Afterwards, the owner must be able to renew the lock."""
    probe.node, body = "", {"key": probe.new_key(), "client_id": probe.name, "ttl": TTL_S}
    granted = await probe.settle("/lock/acquire", body, key=probe.new_key())
    for node in run.world.nodes.values():
        node.suspend()
    await asyncio.sleep(SLEEP_S)
    for node in run.world.nodes.values():
        node.resume()
    renewed = await probe.settle("/lock/renew", {**body, "token": granted["token"]}, key=probe.new_key())
    if not renewed["ok"]:
        run.fail(f"a lock expired while the host slept: {renewed}")
    return True
