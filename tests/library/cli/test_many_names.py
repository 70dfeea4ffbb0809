"""Tests that the commands find the worst queue, schedule and lock beyond the first page of names."""

import asyncio
import json
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

import mufakat
from mufakat.testing import simulated_cluster
from mufakat_cli import top
from mufakat_cli.commands import DATA
from mufakat_cli.findings import queues as queue_checks
from mufakat_server.services.queue.api import listing
from tests.cluster.tools import ask, single_node, wait_raised, wait_until

pytestmark = pytest.mark.long


def top_view(client: mufakat.Client) -> top.TopView:
    async def ask_all(*_, **__):
        return [{}]

    return top.TopView(SimpleNamespace(client=client), SimpleNamespace(ask_all=ask_all))


def test_top_finds_the_busiest_queue_and_the_most_contended_lock_on_the_last_page(monkeypatch):
    monkeypatch.setattr(listing, "ACTIVITY_ROWS_MAX", 5)

    async def poll(addresses):
        async with mufakat.connect(addresses) as client:
            waiting = []
            for name in "abcdefghijklmnopqrstz":
                await client.queue(name).send(1)
                await client.ask("lock.acquire", {"key": name, "client_id": "holder", "ttl": 600})
                for owner in range(2 if name == "z" else 1):
                    body = {"key": name, "client_id": f"{name}{owner}", "wait": 60}
                    waiting.append(asyncio.create_task(client.ask("lock.acquire", body, wait=60)))
            await asyncio.sleep(1)
            view = top_view(client)
            await view.poll()
            await client.queue("z").send(1)
            await client.ask("queue.pop", {"queue": "z"})
            sample = await view.poll()
            for each in waiting:
                each.cancel()
            await asyncio.wait(waiting)
            return sample

    with simulated_cluster(1) as cluster:
        sample = cluster.run(poll(cluster.addresses))

    assert (sample.queues[0][0], sample.locks[0]) == ("z", ("z", 2))
    assert len(sample.queues) == len(sample.locks) == top.ROWS_MAX


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """A node whose last schedule, which is on the second page, is blocked by a running job."""
    with single_node(tmp_path_factory.mktemp("node")) as port:
        wait_raised(port)
        for number in range(100):
            ask(port, "/queue/schedule", {"name": f"a{number}", "queue": "a", "payload": 1, "every": 86_400})
        ask(port, "/queue/push", {"queue": "a", "payload": 1})
        ask(port, "/queue/schedule", {"name": "z", "queue": "z", "payload": 1, "every": 1, "dedup_id": "z"})
        ask(port, "/queue/deq", {"queue": "z", "wait": 60, "visibility": 3_600})
        wait_until(lambda: ask(port, "/queue/stats?queue=z")[1]["skipped_runs_total"])
        yield port


def printed(port: int, *arguments: str) -> str:
    return CliRunner(env={"MUFAKAT_NODES": f"127.0.0.1:{port}"}).invoke(DATA, arguments).stdout


def test_doctor_finds_the_blocked_schedule(port, monkeypatch):
    monkeypatch.setattr(queue_checks, "BLOCKED_SCHEDULE_SECONDS", 0)

    assert "The schedule `z` skips its runs" in printed(port, "doctor")


def test_lists_show_the_worst_first(port):
    failing = json.loads(printed(port, "queue", "schedules", "--failing", "--json"))["schedules"]
    running, oldest = (printed(port, "queue", "list", "--sort", by).splitlines()[1] for by in ("running", "oldest"))

    assert [each["name"] for each in failing] == ["z"]
    assert running.startswith("z ") and "running for" in running
    assert oldest.startswith("a ") and "waiting for" in oldest
