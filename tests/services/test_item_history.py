"""Tests the history of one lock, queue or key prefix (services/operations/item_history.py)."""

import asyncio

from mufakat_server.common.history import INTERVAL_SECONDS
from mufakat_server.services.queue.local import history as queue_history
from mufakat_server.services.simulation.world import mufakat_world
from tests.services.test_history import ask


def total_of(rates: list[float | None]) -> int:
    return round(sum(filter(None, rates)) * INTERVAL_SECONDS)


def test_oldest_queues_are_recorded_before_anybody_asks(monkeypatch):
    """Another node than the one that got the requests has the samples, too."""
    monkeypatch.setattr(queue_history, "QUEUES_RECORDED_MAX", 1)
    with mufakat_world(seed=3, nodes=3) as world:
        url, other = world.url("n1"), world.url("n2")

        async def use() -> list[dict]:
            for name in ("old", "young"):
                await ask(url, "/queue/push", {"queue": name, "payload": 1})
            await asyncio.sleep(INTERVAL_SECONDS)
            for _ in range(4):
                await ask(url, "/queue/push", {"queue": "old", "payload": 1})
            await ask(url, "/queue/pop", {"queue": "old"})
            await ask(url, "/queue/deq", {"queue": "old", "visibility": 600})
            await asyncio.sleep(INTERVAL_SECONDS + 1)
            first = [(await ask(other, "/queue/history", {"queue": name}))["columns"] for name in ("old", "young")]
            await asyncio.sleep(INTERVAL_SECONDS)
            return [*first, (await ask(other, "/queue/history", {"queue": "young"}))["columns"]]

        old, young, later = world.run(use(), within_s=60)

    assert (old["ready"][0], old["ready"][-1], old["in_flight"][-1]) == (1, 3, 1)
    assert [total_of(old[f"{name}_per_s"]) for name in ("enqueued", "delivered", "acknowledged")] == [4, 2, 1]
    assert (young["ready"], later["ready"]) == ([], [1])


def test_lock_is_recorded_from_the_first_request():
    """A lock whose key only begins with the same text is not counted."""
    with mufakat_world(seed=3, nodes=1) as world:
        url = world.url("n1")

        async def use() -> dict:
            await ask(url, "/lock/history", {"key": "a"})
            await asyncio.sleep(INTERVAL_SECONDS)
            for key, owner in (("a", "one"), ("a", "two"), ("ab", "one")):
                await ask(url, "/lock/acquire", {"key": key, "client_id": owner, "mode": "S"})
            waits = [ask(url, "/lock/acquire", {"key": key, "client_id": key, "wait": 6}) for key in ("a", "ab")]
            await asyncio.gather(*waits)
            await asyncio.sleep(INTERVAL_SECONDS)
            return (await ask(url, "/lock/history", {"key": "a"}))["columns"]

        columns = world.run(use(), within_s=60)

    assert (columns["holders"][0], columns["holders"][-1]) == (0, 2)
    assert (max(columns["waiting"]), columns["waiting"][-1]) == (1, 0)


def test_changes_are_counted_for_each_requested_prefix_of_their_key():
    with mufakat_world(seed=3, nodes=3) as world:
        url, other = world.url("n1"), world.url("n2")

        async def histories() -> list[dict]:
            return [(await ask(other, "/cache/history", {"prefix": each}))["columns"] for each in ("user:", "")]

        async def use() -> list[dict]:
            await histories()
            await asyncio.sleep(INTERVAL_SECONDS)
            for key in ("user:1", "user:2", "user:é", "users"):
                await ask(url, "/cache/put", {"key": key, "val": 1})
            await ask(other, "/cache/get", {"key": "user:1"})
            await ask(url, "/cache/delete", {"key": "user:2"})
            await asyncio.sleep(INTERVAL_SECONDS + 1)
            return await histories()

        users, everything = world.run(use(), within_s=60)

    assert (users["keys"][0], users["keys"][-1], everything["keys"][-1]) == (0, 2, 3)
    assert [total_of(users[f"{name}_per_s"]) for name in ("writes", "fills", "deleted", "evicted")] == [3, 1, 1, 0]
    assert total_of(everything["writes_per_s"]) == 4
