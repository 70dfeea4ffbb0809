"""Tests that the library and the CLI work on one message group, and never drop the `group` of a request."""

import json

import pytest

import mufakat
import mufakat.sync
from mufakat_server.services.queue.replicated.sweeps import scanning
from tests.library.queue_tools import simulated

CHANGES = {
    "purge": lambda queue, group: queue.purge(group=group),
    "redrive": lambda queue, group: queue.dead.redrive(group=group),
    "move": lambda queue, group: queue.move("other", group=group),
}
CALLS = CHANGES | {
    "stats": lambda queue, group: queue.stats(group=group),
    "peek": lambda queue, group: queue.dead.list(group=group),
}


@pytest.fixture
def queue(node, key):
    """A blocking queue in which the groups `a` and `b` have a dead letter each, and 1 and 2 ready messages."""
    with mufakat.sync.connect(node) as mk:
        queue = mk.queue(key)
        for group in "ab":
            queue.send(f"dead-{group}", group=group)
            queue.take().reject()
        for group in "abb":
            queue.send(f"ready-{group}", group=group)
        yield queue


def test_blocking_client_works_on_one_group(queue, key):
    assert [(each["group"], each["ready"]) for each in queue.largest_groups()] == [("b", 2), ("a", 1)]
    assert [(each.payload, each.group) for each in queue.dead.list(group="b")] == [("dead-b", "b")]
    assert (queue.dead.redrive(group="b"), queue.stats(group="b")["ready"], queue.purge(group="b")) == (1, 3, 3)
    assert (queue.stats()["ready"], queue.stats()["dead"]) == (1, 1)

    queue.move(f"{key}-to", group="a")

    assert [(each.group, each.count) for each in queue.moves()] == [("a", 1)]


def test_command_line_works_on_one_group(queue, cli, key):
    def run(command: str, *words: str):
        return cli("queue", command, key, *words)

    assert [line.split()[:5] for line in run("groups").stdout.splitlines()[1:]] == [[*"b2001"], [*"a1001"]]
    assert [each["group"] for each in json.loads(run("groups", "--top", "1", "--json").stdout)["groups"]] == ["b"]
    assert ["ready", "2"] in [line.split() for line in run("stats", "--group", "b").stdout.splitlines()]
    assert [line.split()[-1] for line in run("peek", "--group", "a").stdout.splitlines()] == ["VALUE", "ready-a"]
    assert "would be lost: 3." in run("purge", "--group", "b").stderr
    assert run("purge", "--group", "", "--yes").exit_code == 2
    assert (run("redrive", "--group", "b").stdout, run("purge", "--group", "b", "--yes").stdout) == ("1\n", "3\n")
    assert "`b` has no ready messages" in run("move", f"{key}-to", "--group", "b").stderr
    assert "only the group b" in run("moves").stdout
    assert (queue.stats()["ready"], queue.stats()["dead"]) == (1, 1)


@pytest.mark.long
@simulated
async def test_redrive_in_several_steps_counts_the_rest_of_its_group(cluster, mk, monkeypatch, caplog):
    monkeypatch.setattr(scanning, "SWEEP_PER_ENTRY_MAX", 1)
    queue = mk.queue("q")
    for group in "ababababa":
        await queue.send(1, group=group)
        await (await queue.take()).reject()
    await queue.configure(max_messages=3)

    assert await queue.dead.redrive(group="a") == 3
    assert "dead letters left: 2" in caplog.text


@pytest.mark.parametrize("name", CALLS)
async def test_empty_group_is_rejected_without_a_request(name, nowhere):
    with pytest.raises(ValueError, match="`group` is empty"):
        await CALLS[name](mufakat.connect(nowhere).queue("q"), "")
