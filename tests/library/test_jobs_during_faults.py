"""Tests that jobs continue while simulated nodes are stopped, killed, frozen or partitioned."""

import asyncio
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from random import Random

import pytest

import mufakat
from tests.library.queue_tools import SATURDAY, replicated
from tests.library.scripted import concurrently

pytestmark = pytest.mark.long


# Messages


async def trouble(cluster, random: Random, kind: str) -> None:
    """Makes random nodes fail for a while, one at a time."""
    for _ in range(6):
        await asyncio.sleep(random.uniform(2, 10))
        node = random.choice(cluster.nodes)
        await getattr(cluster, kind)(node)
        await asyncio.sleep(random.uniform(0, 12))
        if kind == "cut":
            await cluster.mend()
        else:
            await {"freeze": cluster.thaw}.get(kind, cluster.start)(node)


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param("kill", marks=pytest.mark.long),
        *(pytest.param(kind, marks=pytest.mark.nightly) for kind in ("stop", "freeze", "cut")),
    ],
)
@replicated("queue")
async def test_each_job_starts_once_despite_node_failures(cluster, mk, kind):
    """A message is redelivered only if its consumer fails."""
    jobs, begun, random = range(40), Counter(), Random(f"{kind} 0")

    async def work(client: mufakat.Client) -> None:
        # The timeout is longer than a client needs to leave a silent node and connect to another node.
        @client.queue("jobs", visibility=8).worker(concurrency=4)
        async def do(job: int) -> None:
            begun[job] += 1
            await asyncio.sleep(random.choice((0.01, 1, 20)))

        await client.run()

    async with mufakat.connect(cluster.addresses) as other, concurrently(work(mk)), concurrently(work(other)):
        troubling = asyncio.create_task(trouble(cluster, random, kind))
        for job in jobs:
            await mk.queue("jobs").send(job)
            await asyncio.sleep(random.uniform(0, 3))
        await troubling
        # Longer than any job takes.
        await asyncio.sleep(60)
        assert not (await mk.queue("jobs").stats())["in_flight"]

    assert begun == Counter(jobs)


@replicated("queue")
async def test_running_job_stays_with_its_worker_after_all_nodes_were_frozen(cluster, mk):
    """Regression: the client stopped extending after its timeout, so its old node requeued the job after the thaw."""
    queue, begun = mk.queue("jobs", visibility=3_600), []

    @queue.worker()
    async def do(job: str) -> None:
        begun.append(job)
        await asyncio.sleep(100)

    async with concurrently(mk.run()):
        await queue.send("one")
        await asyncio.sleep(1)
        for node in cluster.nodes:
            await cluster.freeze(node)
        await asyncio.sleep(25)
        for node in cluster.nodes:
            await cluster.thaw(node)
        await asyncio.sleep(20)

    assert begun == ["one"]


@replicated("queue")
async def test_job_that_finishes_during_an_outage_is_acknowledged_later(cluster, mk):
    """Regression: the client retried the ack for only ten seconds, so the job ran again after half a minute."""
    queue, begun = mk.queue("jobs"), []

    @queue.worker()
    async def do(job: str) -> None:
        begun.append(job)
        await asyncio.sleep(5)

    async with concurrently(mk.run()):
        await queue.send_many(["one", "two"])
        await asyncio.sleep(1)
        for node in cluster.nodes[:2]:
            await cluster.kill(node)
        await asyncio.sleep(40)
        for node in cluster.nodes[:2]:
            await cluster.start(node)
        await asyncio.sleep(60)

        stats = await queue.stats()
        assert (stats["in_flight"], stats["ready"], stats["acknowledged_total"]) == (0, 0, 2)
    assert sorted(begun) == ["one", "two"]


@replicated("queue")
async def test_new_leader_redelivers_the_messages_of_dead_consumers(cluster, mk):
    """Known bug 80: in-flight deliveries and acknowledgements must be replicated to survive a leader change."""
    queue = mk.queue("jobs")
    await queue.send_many(["done", "held"])
    # These raw deliveries are never extended.
    taken = [await mk.ask("queue.deq", {"queue": "jobs", "visibility": 60}) for _ in range(2)]
    await mk.ask("queue.ack", {name: taken[0][name] for name in ("msg_id", "receipt")})

    await cluster.kill_leader("queue")

    assert await queue.take(wait=40) is None
    async with await queue.take(wait=30) as message:
        assert ("held", 2) == (message.payload, message.delivery)
    assert await queue.take(wait=100) is None


@replicated("queue")
async def test_move_continues_under_a_new_leader(cluster, mk):
    """The move keeps its rate, and each message arrives once and in order."""
    count, per_second, letters = 60, 10, mk.queue("letters")
    await letters.send_many(range(count))
    await letters.move("jobs", per_second=per_second)
    began = cluster.datetime.now(UTC)

    for number in range(count):
        async with await mk.queue("jobs").take(wait=60) as message:
            assert message.payload == number
        if number == count // 3:
            await cluster.kill_leader("queue")

    assert -1 < (cluster.datetime.now(UTC) - began).total_seconds() - count / per_second < 5
    (move,) = await letters.moves()
    assert (move.state, move.count, move.moved, move.to) == ("completed", count, count, "jobs")
    assert not await letters.cancel_move(move.id)


@pytest.mark.nightly
@replicated("queue")
async def test_weekly_message_arrives_every_monday_at_eight(cluster, mk):
    """The leader is killed before the first Monday, and all nodes restart before the second Monday."""
    queue = mk.queue("reports")
    first, second, third = (SATURDAY.replace(hour=8) + timedelta(days) for days in (2, 9, 16))
    reports = queue.consume()

    async def expect_report(due: datetime) -> None:
        async with await anext(reports) as message:
            assert message.payload == "week"
            assert timedelta(0) <= cluster.datetime.now(UTC) - due < timedelta(seconds=0.1)

    assert first == await queue.schedule("report", cron="0 8 * * MON", zone="Europe/Berlin", payload="week")
    dead = (await cluster.kill_leader("queue")).old
    await expect_report(first)

    await cluster.start(dead)
    for node in cluster.nodes:
        await cluster.kill(node)
    for node in cluster.nodes:
        cluster.world.nodes[node].start()
    await expect_report(second)

    (schedule,) = await queue.schedules()
    assert (schedule.fired, schedule.refused, schedule.outcome) == (2, 0, "fired")
    assert (schedule.last, schedule.next) == (second, third)


# Periodic work under a lock


@replicated("lock")
async def test_two_hosts_run_a_per_minute_job_once(cluster, mk):
    """One host is slightly late, the leader dies as each job ends, and every third attempt fails."""
    minutes, tries, done, dead = [1, 2, 3], [], [], []

    async def work(minute: int) -> None:
        tries.append(minute)
        await asyncio.sleep(0.1)
        if len(tries) % 3 == 0:
            raise ZeroDivisionError
        while dead:
            await cluster.start(dead.pop())
        dead.append(await cluster.leader("lock"))
        await cluster.kill(dead[0])
        done.append(minute)

    async def host(client: mufakat.Client, late_s: float) -> None:
        for minute in minutes:
            due = SATURDAY + timedelta(minutes=minute, seconds=late_s)
            await asyncio.sleep((due - cluster.datetime.now(UTC)).total_seconds())
            with suppress(mufakat.AlreadyDone, ZeroDivisionError):
                async with client.lock("job", period=f"{due:%F %H:%M}", wait=None):
                    await work(minute)

    async with mufakat.connect(cluster.addresses) as other:
        await asyncio.gather(host(mk, 0), host(other, 0.3))

    assert done == minutes
    assert len(tries) > len(minutes)


@pytest.mark.parametrize(
    ("silent_s", "outcome"), [(12, mufakat.AlreadyDone), pytest.param(45, mufakat.LockLost, marks=pytest.mark.long)]
)
@replicated("lock")
async def test_job_that_ends_during_an_outage_is_recorded_or_reports_lock_lost(cluster, mk, silent_s, outcome):
    """The client retries marking the period as done until the lock expires. After that, the job may be repeated."""

    async def thaw() -> None:
        await asyncio.sleep(silent_s)
        for node in cluster.nodes[:2]:
            await cluster.thaw(node)

    with pytest.raises(outcome):
        async with mk.lock("job", period="today", ttl=30):
            for node in cluster.nodes[:2]:
                await cluster.freeze(node)
            thawing = asyncio.create_task(thaw())
        async with mk.lock("job", period="today"):
            pass
    await thawing
