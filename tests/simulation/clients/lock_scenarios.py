"""Targeted lock scenarios that run after all faults are healed, because random faults rarely produce them."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from tests.simulation.checkers.lock_invariants import CLEARED_US
from tests.simulation.clients.client import Client, NotDone, Unknown
from tests.simulation.clients.disconnecting_clients import DisconnectingClient, leadership

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: The hold and the wait outlast the scenario.
WAIT_S = 30.0
#: Time for a request to enter the wait list, and for a killed node to start again.
ENTER_S, RESTART_S = 0.3, 1.0
#: A lock with this TTL must outlast a much longer sleep of the host.
TTL_S, SLEEP_S = 3.0, 30.0
#: A wait that lasts until the grant of a scenario, and the time for a message to reach a node.
SHORT_WAIT_S, ARRIVE_S = 2.0, 0.02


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


async def client_leaves_at_its_grant(run: Run, probe: Client) -> bool:
    """A client disconnects from a frozen follower, which then learns of its grant. The grant must stay if a second
    request of the owner has received it. Otherwise it must end, and a retry must not report it."""
    leader, before = run.world.leader("lock"), leadership(run, "lock")
    if leader is None or len(run.world.nodes) < 3:
        return leader is not None
    probe.node = leader.name
    try:
        problems = [await _leave_at_the_grant(run, probe, has_second=each) for each in (True, False)]
    except NotDone, Unknown:
        return False
    if leadership(run, "lock") != before:
        return False
    for problem in filter(None, problems):
        run.fail(problem)
    return True


async def _leave_at_the_grant(run: Run, probe: Client, *, has_second: bool) -> str:
    """Returns the problem, or "" if there was none. `probe` is a client of the leader."""
    key = probe.new_key()
    follower = probe.random.choice([node for node in run.world.nodes.values() if node.name != probe.node])
    holder = {"key": key, "client_id": probe.name}
    body = {"key": key, "client_id": "leaver", "ttl": WAIT_S, "wait": SHORT_WAIT_S}
    leaver, second = (DisconnectingClient(run, f"{key} at {name}", name) for name in (follower.name, probe.node))

    async def acquire(client: Client, idempotency_key: str | None = None) -> dict[str, Any]:
        with suppress(NotDone, Unknown):
            return await client.ask("/lock/acquire", body, wait_s=SHORT_WAIT_S, key=idempotency_key)
        return {}

    await probe.ask("/lock/acquire", {**holder, "ttl": WAIT_S})
    leaving = asyncio.create_task(acquire(leaver, key), name=leaver.name)
    await asyncio.sleep(ENTER_S)
    staying = asyncio.create_task(acquire(second), name=second.name) if has_second else None
    await asyncio.sleep(ENTER_S)
    if (places := (await probe.ask_get(f"/lock/status?key={key}"))["queue_length"]) > 1:
        return f"one owner has {places} places in a wait list"
    follower.freeze()
    try:
        await probe.ask("/lock/release", holder)
        leaving.cancel()
        await asyncio.sleep(ARRIVE_S)
    finally:
        follower.thaw()
    await asyncio.sleep(ENTER_S)

    if staying is not None:
        token = (await staying).get("token")
        is_lost = token and not (await probe.ask("/lock/validate", {"key": key, "token": token}))["ok"]
        return "a client lost its lock, because another request of its owner left" if is_lost else ""
    if leaver.may_know:
        return ""
    if not (await probe.ask("/lock/acquire", {**holder, "ttl": WAIT_S, "wait": SHORT_WAIT_S}, wait_s=WAIT_S))["ok"]:
        return "a lock stays with a client that never received its grant"
    return "a retry reports a lock that another client holds" if (await acquire(second, key)).get("ok") else ""
