"""Tests that the library and the command remove only what their user has seen."""

import pytest

import mufakat
import mufakat.sync
from mufakat_cli.queue import admin


@pytest.fixture
def queue(node, key):
    with mufakat.sync.connect(node) as mk:
        queue = mk.queue(key)
        queue.send("seen")
        yield queue


def test_a_mark_spares_later_messages(queue):
    mark = queue.stats()["mark"]
    queue.send("later")

    with pytest.raises(mufakat.Refused, match="has changed since you looked") as caught:
        queue.delete(as_of=mark)

    assert (caught.value.reason, queue.purge(as_of=mark), queue.stats()["ready"]) == ("changed", 1, 1)


@pytest.mark.parametrize(("command", "left"), [("purge", 1), ("delete", 2)])
def test_a_message_that_arrives_during_the_question_stays(queue, cli, key, monkeypatch, command, left):
    def confirm(question):
        assert "will be lost: 1." in question
        queue.send("later")
        return True

    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda self: True, raising=False)
    monkeypatch.setattr(admin, "confirm", confirm)

    result = cli("queue", command, key)

    assert (result.exit_code == 0, queue.stats()["ready"]) == (command == "purge", left), result.output


def test_a_forced_release_keeps_a_later_hold(cli, node, key):
    with mufakat.sync.connect(node) as mk:
        with mk.lock(key) as first:
            token = first.token
        with mk.lock(key):
            result = cli("lock", "force-release", key, "--max-token", str(token))

    assert (result.exit_code, "Nothing was released" in result.stderr) == (3, True)
