"""Tests `Worker.schedule`. The deploys run in a simulated cluster, where hours pass in a moment."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

import mufakat
import mufakat.sync
from mufakat._connection.calls import Calls
from mufakat._consuming.source import Source
from mufakat._working import declarations, declaring
from mufakat.testing import simulated_cluster
from mufakat_cli.worker import limited_to
from mufakat_server.services.queue.local.due_times import CRON_NAMES
from mufakat_server.services.queue.replicated.schedules.declarations import REPORTED_MS_MAX
from tests.helpers import eventually
from tests.library.scripted import concurrently, scripted

MINUTE, HOUR = 60, 3_600
DAILY = {"cron": "@daily", "payload": "sales"}
#: The responses to a declaration from a node of 0.5.0, and from a newer node of its group.
OLDER = {
    "older node": (400, {"reason": "bad_request", "detail": "There is no field `declared`."}),
    "older group": (503, {"reason": "not_ready", "detail": "Upgrade all nodes first."}),
}


async def report(kind: str) -> None:
    pass


@pytest.fixture(params=[mufakat.connect, mufakat.sync.connect], ids=["async", "sync"])
def client(request):
    """A client that never connects."""
    return request.param("http://127.0.0.1:1")


def test_library_and_nodes_share_their_constants():
    assert ((*CRON_NAMES,), REPORTED_MS_MAX) == (declarations.CRON_NAMES, declaring.RENEW_SECONDS * 1000)


def test_name_follows_from_the_queue_and_the_function(client):
    worker = client.queue("reports").worker(report)

    assert "reports:report" == worker.schedule(**DAILY)
    assert "reports:report.stock" == worker.schedule(**DAILY, name="stock")
    for same_name in (worker, client.queue("reports").worker(report)):
        with pytest.raises(ValueError, match="already declared"):
            same_name.schedule(every=5, payload="other")


@pytest.mark.parametrize(
    "options",
    [
        {"cron": None},
        {"cron": "@reboot"},
        {"cron": "0 8 * *"},
        {"every": 0.5, "cron": None},
        {"ttl": 1, "delay": 1},
        {"priority": 10},
        {"missed": "some"},
        {"dedup": "kept", "dedup_id": "d"},
        {"name": ""},
        {"queue": "other"},
    ],
    ids=str,
)
def test_invalid_option_is_refused_at_once(client, options):
    with pytest.raises(ValueError, match=f"`{next(iter(options))}`"):
        client.queue("reports").worker(report).schedule(**DAILY | options)


@pytest.mark.parametrize("option", ["name", "group"])
def test_text_that_cannot_be_sent_is_refused_at_once(client, option):
    with pytest.raises(ValueError, match="surrogates"):
        client.queue("reports").worker(report).schedule(**DAILY | {option: "file\udcff"})


def test_declarations_do_not_each_read_all_queues_of_their_worker():
    class Counted(str):
        reads = 0

        def __hash__(self):
            Counted.reads += 1
            return super().__hash__()

        def __eq__(self, other):
            Counted.reads += 1
            return super().__eq__(other)

    source = Source(tuple(Counted(number) for number in range(100)))
    declared = [declarations.Declaration(f"{number}:f", str(number), {}) for number in range(200)]

    assert declared[:100] == declarations.served_by(source, declared)
    assert Counted.reads <= 300


def test_payload_must_have_the_type_of_the_worker(client):
    with pytest.raises(TypeError, match="carries str"):
        client.queue("reports").worker(report).schedule(cron="@daily", payload=1)


def test_worker_of_several_queues_must_name_one(client):
    stacked = client.queue("a").worker(client.queue("b").worker(report))
    workers = {"b": stacked, "d": client.queues(["c", "d"]).worker(report)}
    workers["e:1"] = client.queues(prefix="e:").worker(report)

    for queue, worker in workers.items():
        with pytest.raises(ValueError, match="Pass `queue=`"):
            worker.schedule(**DAILY)
        assert f"{queue}:report" == worker.schedule(**DAILY, queue=queue)


@pytest.mark.parametrize("refusal", OLDER.values(), ids=list(OLDER))
async def test_older_nodes_cause_one_warning_and_stop_nothing(refusal, monkeypatch, caplog):
    monkeypatch.setattr(declaring, "RENEW_SECONDS", 0.001)
    no_route = (404, {"reason": "no_such_route"})
    async with scripted(queue_schedule=refusal, queue_schedule_prune=no_route, queue_consume=None) as (client, node):
        worker = client.queue("q").worker(report)
        for name in "ab":
            worker.schedule(**DAILY, name=name)

        async with concurrently(client.run()) as running:
            await eventually(lambda: len(node.of("queue.schedule")) > 3)
            node.script["queue_schedule"] = {}
            await eventually(lambda: "q:report.b" in node.values_of("queue.schedule", "name"))
            assert not running.done()

    assert ["too old" in each.message for each in caplog.records if each.levelname == "WARNING"] == [True]


@dataclass
class Site:
    nodes: object
    admin: mufakat.Client

    @asynccontextmanager
    async def worker(self, *schedules, only=(), **source):
        """Runs one version of a program, which declares these schedules."""
        async with mufakat.connect(self.nodes.addresses) as client:
            worker = (client.queues(**source) if source else client.queue("reports")).worker(report)
            for options in schedules:
                worker.schedule(**options)
            if only:
                client.workers[:] = limited_to(only, client.workers)
            async with concurrently(client.run()) as running:
                await asyncio.sleep(1)
                yield
                assert not running.done()

    async def names(self):
        return [each["name"] for each in (await self.admin.ask("queue.schedules", {}, changes=False))["schedules"]]

    async def schedule(self):
        (found,) = await self.admin.queue("reports").schedules()
        return found


def deploy(story, nodes=1):
    async def run(cluster):
        async with mufakat.connect(cluster.addresses) as admin:
            await story(Site(cluster, admin))

    with simulated_cluster(nodes) as cluster:
        cluster.run(run(cluster))


def test_schedule_that_has_left_the_code_is_deleted_after_an_hour_of_workers():
    async def story(site):
        await site.admin.queue("reports").schedule("by hand", **DAILY)
        async with site.worker(DAILY):
            pass
        await asyncio.sleep(5 * HOUR)
        async with site.worker():
            await asyncio.sleep(59 * MINUTE)
            assert ["by hand", "reports:report"] == await site.names()
            await asyncio.sleep(8 * MINUTE)
            assert ["by hand"] == await site.names()

    deploy(story)


@pytest.mark.long
def test_two_versions_delete_nothing_and_the_older_one_cleans_up_after_a_rollback():
    async def story(site):
        async with site.worker(prefix="rep"):
            await asyncio.sleep(5 * MINUTE)
            async with site.worker({"every": HOUR, "payload": "sales"}):
                await asyncio.sleep(3 * HOUR + MINUTE)
            assert 3 == (await site.schedule()).fired
            await asyncio.sleep(HOUR)
            assert await site.names()
            await asyncio.sleep(8 * MINUTE)
            assert not await site.names()

    deploy(story)


@pytest.mark.long
@pytest.mark.parametrize("outage_s", [10 * MINUTE, pytest.param(HOUR, marks=pytest.mark.nightly)])
def test_outage_and_new_leaders_neither_delete_a_schedule_nor_lose_the_counted_time(outage_s):
    async def story(site):
        async with site.worker(DAILY):
            pass
        async with site.worker():
            await asyncio.sleep(36 * MINUTE)
            await site.nodes.start((await site.nodes.kill_leader("queue")).old)
            for node in site.nodes.nodes:
                await site.nodes.kill(node)
            await asyncio.sleep(outage_s)
            await asyncio.gather(*map(site.nodes.start, site.nodes.nodes))
            await asyncio.sleep(23 * MINUTE)
            assert await site.names()
            await asyncio.sleep(10 * MINUTE)
            assert not await site.names()

    deploy(story, nodes=3)


@pytest.mark.long
def test_new_timing_wins_against_restarting_old_workers_until_a_rollback(caplog):
    old, new = ({"every": each * MINUTE, "payload": "sales"} for each in (15, 10))

    async def story(site):
        async with site.worker(old):
            async with site.worker(new):
                for _ in range(7):
                    async with site.worker(old):
                        await asyncio.sleep(3 * MINUTE)
                assert (600, 2) == ((found := await site.schedule()).every, found.fired)
            await asyncio.sleep(7 * MINUTE)
            assert 900 == (await site.schedule()).every

    deploy(story)
    assert 8 == caplog.text.count("keeps the definition of other workers")


def test_restart_keeps_the_timing_and_the_pause():
    hourly = {"every": HOUR, "payload": "sales"}

    async def story(site):
        queue = site.admin.queue("reports")
        async with site.worker(hourly):
            due = (await site.schedule()).next
            await queue.pause_schedule("reports:report")
        await asyncio.sleep(10 * MINUTE)
        async with site.worker(hourly):
            assert (True, True, None) == ((found := await site.schedule()).declared, found.paused, found.next)
            assert due == await queue.resume_schedule("reports:report")

    deploy(story)


@pytest.mark.long
def test_refused_declaration_is_logged_once_and_harms_no_schedule(caplog):
    async def story(site):
        async with site.worker(DAILY):
            pass
        async with site.worker(DAILY | {"cron": "0 25 * * *"}, DAILY | {"name": "other"}):
            await asyncio.sleep(70 * MINUTE)
            assert ["reports:report", "reports:report.other"] == await site.names()

    deploy(story)
    assert 1 == caplog.text.count("is refused")


@pytest.mark.long
def test_worker_with_fewer_queues_neither_declares_nor_deletes_for_the_others():
    async def story(site):
        async with site.worker(DAILY | {"queue": "b", "name": "old"}, names=["a", "b"]):
            pass
        async with site.worker(DAILY | {"queue": "a"}, DAILY | {"queue": "b"}, names=["a", "b"], only=["a"]):
            await asyncio.sleep(70 * MINUTE)
            assert ["a:report", "b:report.old"] == await site.names()

    deploy(story)


@pytest.mark.long
def test_idle_worker_of_many_queues_sends_one_request_per_hour_and_writes_nothing(monkeypatch):
    asked, ask = Counter(), Calls.ask

    def counting(calls, operation, *arguments, **options):
        asked[operation] += 1
        return ask(calls, operation, *arguments, **options)

    async def story(site):
        await site.admin.ask("queue.schedule", {"name": "x:f", "queue": "x", "declared": True, **DAILY})
        async with site.worker(names=[f"q{number}" for number in range(20_000)]):
            replica = site.nodes.world.nodes["node1"].context.nodes["queue"]
            before = replica.applied_index()
            monkeypatch.setattr(Calls, "ask", counting)
            await asyncio.sleep(3 * HOUR)
            assert ({"queue.schedule.prune": 3}, before) == (asked, replica.applied_index())

    deploy(story)
