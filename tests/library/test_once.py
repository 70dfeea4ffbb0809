"""Tests that periodic work runs once per period while nodes fail."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

import mufakat
from mufakat.testing import simulated_cluster

NOON = datetime(2026, 12, 20, 12, tzinfo=UTC)
MINUTES = 3


def test_two_hosts_run_a_per_minute_job_once():
    """One host is slightly late, the leader dies as each job ends, and every third attempt fails."""
    tries: list[int] = []
    done: list[int] = []
    dead: list[str] = []

    with simulated_cluster(now=NOON) as nodes:

        async def work(minute: int) -> None:
            tries.append(minute)
            await asyncio.sleep(0.1)
            if len(tries) % 3 == 0:
                raise ZeroDivisionError
            while dead:
                await nodes.start(dead.pop())
            dead.append(await nodes.leader("lock"))
            await nodes.kill(dead[0])
            done.append(minute)

        async def machine(late_s: float) -> None:
            async with mufakat.connect(nodes.addresses) as mk:
                for minute in range(1, MINUTES + 1):
                    due = NOON + timedelta(minutes=minute, seconds=late_s)
                    await asyncio.sleep((due - nodes.datetime.now(UTC)).total_seconds())
                    try:
                        async with mk.lock("job", period=f"{due:%F %H:%M}", wait=None):
                            await work(minute)
                    except (mufakat.AlreadyDone, ZeroDivisionError):
                        pass

        async def both() -> None:
            await asyncio.gather(machine(0), machine(0.3))

        nodes.run(both())

    assert done == list(range(1, MINUTES + 1))
    assert len(tries) > MINUTES


@pytest.mark.parametrize(("silent_s", "outcome"), [(12, mufakat.AlreadyDone), (45, mufakat.LockLost)])
def test_job_that_ends_during_an_outage_is_recorded_or_reports_lock_lost(silent_s, outcome):
    """The client retries marking the period as done until the lock expires. After that, the job may be repeated."""
    with simulated_cluster() as nodes:

        async def story() -> None:
            async with mufakat.connect(nodes.addresses) as mk:

                async def thaw() -> None:
                    await asyncio.sleep(silent_s)
                    for node in nodes.nodes[:2]:
                        await nodes.thaw(node)

                with pytest.raises(outcome):
                    async with mk.lock("job", period="today", ttl=30):
                        for node in nodes.nodes[:2]:
                            await nodes.freeze(node)
                        thawing = asyncio.create_task(thaw())
                    async with mk.lock("job", period="today"):
                        pass
                await thawing

        nodes.run(story())
