"""Tests `Cluster.reset`, after which an application's next test finds a cluster as if it were new."""

from urllib.parse import urlsplit

import pytest

import mufakat
import mufakat.sync
import mufakat.testing
from mufakat._testing.clearing import PAGE_ITEMS_MAX
from tests.cluster.tools import call

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture(scope="module")
def cluster():
    with mufakat.testing.cluster(nodes=1) as nodes:
        yield nodes


@pytest.fixture(scope="module")
def mk(cluster):
    """One client outlives all resets."""
    with mufakat.sync.connect(cluster.addresses) as client:
        yield client


def process_id(cluster):
    return call(urlsplit(cluster.addresses[0]).port, "/status")[1]["pid"]


def change(mk, operation, **body):
    return mk.ask(operation, body, changes=True)


def leave_ordinary_data(mk):
    """Fails if the data of an earlier call still exists."""
    mail, cache = mk.queue("mail"), mk.cache()
    assert (mk.ask("queue.list", changes=False)["queues"], mail.schedules(), cache.get("0")) == ([], [], None)
    mail.configure(dead_letter_queue="failed", keep=60)
    mail.send(1, key="same key")
    mail.send(2, dedup_id="window", dedup="window")
    mail.send(3, dedup_id="kept", dedup="kept")
    mail.send(4, delay=60)
    assert (mail.stats()["ready"], mail.stats()["records"]) == (3, 0)
    mail.take().ack()
    mail.take().reject()
    change(mk, "queue.deq", queue="mail")
    mail.configure(paused=True)
    change(mk, "queue.schedule", name="hourly", queue="mail", payload=5, every=3_600)
    token = change(mk, "lock.acquire", key="report", client_id=f"{mail.send(6)}")["token"]
    change(mk, "cache.mput", items=[{"key": str(each), "val": token} for each in range(PAGE_ITEMS_MAX + 1)])
    assert (cache.get("0"), cache.incr("count")) == (token, 1)
    change(mk, "admin.set_limits", group="queue", limits={"queues_max": 1})


def test_ordinary_data_is_removed_without_a_restart(cluster, mk):
    before = process_id(cluster)

    for _ in range(2):
        leave_ordinary_data(mk)
        cluster.reset()

    assert (process_id(cluster), mk.ask("cache.lines", changes=False)["lines"]) == (before, [])


def finish_period(mk):
    assert change(mk, "lock.acquire", key="report", client_id="me", period="2027-01")["ok"]
    change(mk, "lock.release", key="report", client_id="me", done=True)


def open_batch(mk):
    assert "duplicate" not in change(mk, "queue.batch.open", name="import")


def take_fill_lease(mk):
    assert "lease" in change(mk, "cache.get", key="slow", lease_ttl=300)


def choose_policy(mk):
    assert not mk.ask("cache.eviction", changes=False)["chosen"]
    change(mk, "cache.set_eviction", policy="noeviction")


@pytest.mark.nightly_except("open_batch")
@pytest.mark.parametrize("leave", [finish_period, open_batch, take_fill_lease, choose_policy])
def test_data_that_no_operation_removes_is_gone_too(cluster, mk, leave):
    for _ in range(2):
        leave(mk)
        leave_ordinary_data(mk)
        cluster.reset()


@pytest.mark.nightly
async def test_failed_nodes_run_again():
    async with mufakat.testing.cluster() as nodes, mufakat.connect(nodes.addresses) as mk:
        await mk.queue("mail").send("hello")
        await nodes.kill("node1")
        await nodes.freeze("node2")

        await nodes.reset()

        await nodes.kill("node3")
        assert (await mk.queue("mail").stats())["ready"] == 0
