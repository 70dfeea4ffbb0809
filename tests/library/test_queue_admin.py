"""Tests the administration of queues through the library and the CLI."""

import asyncio

import pytest

import mufakat
import mufakat.sync
from mufakat_cli.queue import admin
from mufakat_server.services.queue.local.leader import moves
from mufakat_server.services.queue.replicated.sweeps import scanning
from tests.library.queue_tools import replicated, simulated


@pytest.fixture
def two_dead(node, key):
    with mufakat.sync.connect(node) as mk:
        queue = mk.queue(key)
        queue.send_many(range(2))
        for message in queue.take_many(2):
            message.reject()
        yield queue


@pytest.mark.long
@replicated("queue")
async def test_purge_ends_under_a_new_leader(cluster, mk, monkeypatch):
    monkeypatch.setattr(scanning, "SWEEP_PER_ENTRY_MAX", 1)
    queue, seen = mk.queue("jobs"), asyncio.Queue()
    await queue.send_many(range(200))
    purging = asyncio.create_task(queue.purge(progress=lambda *counts: seen.put_nowait(counts)))
    done, count = await seen.get()
    assert 0 < done < count == 200

    await cluster.kill_leader("queue")

    assert (await purging, (await queue.stats())["ready"]) == (200, 0)


@pytest.mark.long
@simulated
async def test_redrive_and_delete_return_the_count_of_all_steps(cluster, mk, monkeypatch, caplog):
    monkeypatch.setattr(scanning, "SWEEP_PER_ENTRY_MAX", 1)
    queue = mk.queue("jobs")
    await queue.send_many(range(5))
    for message in await queue.take_many(5):
        await message.reject()
    await queue.configure(max_messages=3)

    assert await queue.dead.redrive() == 3
    assert "is full (max_messages); dead letters left: 2" in caplog.text
    await mk.ask("queue.deq", {"queue": "jobs"})
    with pytest.raises(mufakat.Refused, match="in flight"):
        await queue.delete()
    assert await queue.delete(force=True) == 5


@pytest.mark.long
@simulated
async def test_blocked_move_proposes_nothing_until_its_group_is_free(cluster, mk, monkeypatch):
    proposed, propose = [], moves.propose
    monkeypatch.setattr(moves, "propose", lambda node, command: proposed.append(command) or propose(node, command))
    letters, jobs = mk.queue("letters"), mk.queue("jobs")
    await letters.send_many(range(3), group="g")
    held = await letters.take()
    await letters.move("jobs")

    assert await jobs.take(wait=3) is None
    assert ([(each.state, each.blocked) for each in await letters.moves()], proposed) == ([("running", True)], [])
    await held.ack()
    assert (await jobs.take(wait=3)).payload == 1
    assert [(each.state, each.moved, each.blocked) for each in await letters.moves()] == [("completed", 2, False)]


@pytest.mark.parametrize(
    ("is_terminal", "flags", "typed", "code"),
    [(True, (), "n\n", 1), (True, (), "y\n", 0), (True, ("--yes",), "", 0), (False, (), "", 0)],
)
def test_set_asks_only_in_a_terminal(cli, two_dead, monkeypatch, is_terminal, flags, typed, code):
    monkeypatch.setattr(admin, "_is_interactive", lambda: is_terminal)

    result = cli("queue", "set", two_dead.name, "max_dead=0", *flags, stdin=typed)

    assert (result.exit_code, "Continue?" in result.stderr) == (code, bool(typed))
    assert "Dead letters lost: 2." in result.stderr
    assert (two_dead.stats()["settings"]["max_dead"] == 0) == (code == 0)


def test_dry_run_does_not_claim_a_loss(cli, two_dead, monkeypatch, caplog):
    monkeypatch.setattr(admin, "_is_interactive", lambda: True)

    two_dead.configure(max_dead=0, dry_run=True)
    result = cli("queue", "set", two_dead.name, "max_dead=0", "dry_run=true")

    assert "would remove existing messages" in caplog.text
    assert (result.exit_code, result.stdout) == (0, "Dry run, nothing was changed. Dead letters lost: 2.\n")
    assert two_dead.stats()["dead"] == 2


def test_a_change_that_is_no_dry_run_is_not_reported_as_one(cli, two_dead):
    result = cli("queue", "set", two_dead.name, "retry_delay=7", "dry_run=false")

    assert "Dry run" not in result.output
    assert (result.exit_code, two_dead.stats()["settings"]["retry_delay"]) == (0, 7)


@pytest.mark.parametrize("ready", [0, 1])
def test_move_command_warns_if_it_moves_nothing(cli, two_dead, ready):
    two_dead.send_many(range(ready))

    result = cli("queue", "move", two_dead.name, f"{two_dead.name}-to")

    assert (result.exit_code, "has no ready messages" in result.stderr) == (0, not ready)


def test_partial_redrive_fails_and_says_what_remains(cli, two_dead):
    two_dead.configure(max_messages=1)

    result = cli("queue", "redrive", two_dead.name)

    assert (result.exit_code, result.stdout) == (3, "")
    assert f"Requeued: 1. `{two_dead.name}` is full (max_messages). Dead letters left: 1." in result.stderr


@pytest.mark.long
def test_delete_command_shows_its_progress_and_the_schedules(cli, two_dead, monkeypatch):
    monkeypatch.setattr(admin, "_is_interactive", lambda: True)
    two_dead.send_many(range(1_500))
    two_dead.schedule("refill", payload=1, every=3600)

    result = cli("queue", "delete", two_dead.name, "--yes")
    cli("queue", "unschedule", "refill")

    assert (result.exit_code, result.stdout) == (0, "1502\n")
    assert "1,502 of 1,502 messages" in result.stderr
    assert f"will recreate `{two_dead.name}`: refill." in result.stderr


def test_unset_limit_is_shown_and_accepted(cli, two_dead):
    two_dead.configure(max_dead=5, max_dead_bytes=5_000)

    two_dead.configure(max_dead="default")
    assert cli("queue", "set", two_dead.name, "max_dead_bytes=default").exit_code == 0

    shown = [" ".join(line.split()) for line in cli("queue", "stats", two_dead.name).stdout.splitlines()]
    assert {"max_dead no limit", "max_dead_bytes no limit", "retry_delay default backoff"} <= {*shown}
