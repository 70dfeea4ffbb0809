"""Tests the deduplication `until_started` through the library and the CLI."""

import asyncio

import pytest

import mufakat.sync
from tests.library.queue_tools import simulated
from tests.library.scripted import concurrently


@pytest.mark.long
@simulated
async def test_changes_during_a_run_cause_exactly_one_more_run(cluster, mk):
    queue, version, indexed = mk.queue("q"), 0, []

    @queue.worker
    async def index(_: str) -> None:
        indexed.append(version)
        await asyncio.sleep(10)

    async with concurrently(mk.run()):
        for _ in range(4):
            version += 1
            await queue.send("page", dedup_id="page", dedup="until_started", group="page")
            await asyncio.sleep(2)
        await asyncio.sleep(30)

    assert indexed == [1, 4]


def test_schedule_keeps_its_kind(node, cli, key):
    with mufakat.sync.connect(node) as mk:
        queue = mk.queue(key)
        queue.schedule(f"{key}-1", payload=1, every=3_600, dedup_id="d")
        queue.schedule(f"{key}-2", payload=1, every=3_600, dedup_id="d", dedup="until_started")
        cli("queue", "schedule", f"{key}-3", key, "1", "--every", "1h", "--once", "d", "--until-started")

        assert [each.dedup for each in queue.schedules()] == ["until_done", "until_started", "until_started"]
        with pytest.raises(ValueError, match="requires a `dedup_id`"):
            queue.schedule(key, payload=1, every=3_600, dedup="until_started")


def test_command_line_skips_a_message_only_while_one_waits(cli, key):
    def send() -> str:
        return cli("queue", "send", key, "x", "--once", "d", "--until-started").stdout

    first, duplicate = send(), send()
    cli("queue", "receive", key)

    assert first == duplicate != send()
    assert "needs --once" in cli("queue", "send", key, "x", "--until-started").stderr
