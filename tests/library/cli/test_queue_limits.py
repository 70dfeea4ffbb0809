"""Tests how the command line sets and reports delivery limits."""

import asyncio
import json
from types import SimpleNamespace
from typing import get_args

import click
import pytest

from mufakat_cli import top
from mufakat_cli.findings.queues import LIMITED_SECONDS
from mufakat_cli.output import console
from mufakat_cli.queue import worker
from mufakat_cli.queue.limits import in_words, rate_of, rate_text
from mufakat_cli.queue.sets import find_held_back
from mufakat_server.services.queue.replicated.delivery.views import LimitName
from tests.library.cli.node_answers import findings_of
from tests.library.scripted import scripted

#: A row of a new node, for a queue without limits.
ROW = {"queue": "jobs", "ready": 2, "in_flight": 0, "delayed": 0, "dead": 0, "bytes": 9, "limited_by": None}
ROW |= {"oldest_age_s": 1_000, "exceptions": 0, "settings": {"paused": False, "group_concurrency": 1}}


@pytest.fixture
def queue(cli, key):
    """Runs a `queue` command, in which Q is this test's queue."""
    return lambda line: cli("queue", *(word.replace("Q", key) for word in line.split()))


@pytest.fixture
def exits(monkeypatch):
    """The exit codes of the next commands of `queue run`. They start no process, and succeed by default."""
    codes = []

    async def run_in(*_):
        return worker.Exit(code=codes.pop(0) if codes else 0, signal=0, errno=0, has_expired=False)

    monkeypatch.setattr(worker.Guarded, "run_in", run_in)
    return codes


@pytest.mark.parametrize(
    ("text", "per_second", "shown"),
    [("5", 5, "5/s"), ("100/m", 100 / 60, "100/m"), ("2/h", 2 / 3600, "2/h"), ("0.5/s", 0.5, "30/m"), ("0", 0, "0")],
)
def test_rate_is_read_and_shown(text, per_second, shown):
    assert (rate_of("per_second", text), rate_text(per_second)) == (per_second, shown)


@pytest.mark.parametrize("text", ["", "/m", "5/", "5/x", "-1", "nan", "1e999", "5/s/s", "true"])
def test_other_text_is_no_rate(text):
    with pytest.raises(click.UsageError, match="is not a rate"):
        rate_of("per_second", text)


def test_each_limit_has_words():
    assert [limit for limit in get_args(LimitName) if "`" in in_words(limit)] == []


@pytest.mark.long
def test_mistakes_are_usage_errors(queue):
    for line, told in {
        "set Q": "Give either SETTING=VALUE",
        "set Q --reset": "--reset needs --group",
        "set Q --group a --reset burst=1": "Give either SETTING=VALUE",
        "set Q --group a group=b burst=1": "different message groups",
        "set Q --group a group_burst=1": "cannot be combined with `group`",
        "set Q per_second=5/w": "is not a rate",
        "run --hold queue Q -- true": "--hold needs a --delay",
        "run --delay 5 Q -- true": "--delay needs --hold",
        "nack 1": "`1` has no receipt",
        "nack 1: --dead": "`1:` has no receipt",
        "nack 1 --hold group": "--hold needs a --delay",
        "nack 1 --hold group --dead": "--dead and --hold cannot be combined",
    }.items():
        result = queue(line)
        assert result.exit_code == 2 and told in result.stderr, line


@pytest.mark.long
def test_exceptions_and_holds_are_set_listed_and_removed(queue):
    def listed():
        return [line.split()[:5] for line in queue("exceptions Q").stdout.splitlines()[1:]]

    queue("set Q --group [b]acme concurrency=3 per_second=100/m")
    queue("pause Q --group late")
    queue("send Q x --group slow")
    delivery = queue("receive Q").stdout.split()[0]
    queue(f"nack {delivery} --hold group --delay 600")
    assert "SNOOZED FOR" in queue(f"peek Q --id {delivery.partition(':')[0]}").stdout
    queue("send Q y --group slow")

    assert listed() == [
        ["[b]acme", "3", "100/m", "-", "false"], ["late", "-", "-", "-", "true"], ["slow", "-", "-", "-", "false"],
    ]  # fmt: skip
    assert "a worker's hold on a message group" in queue("receive Q").stderr

    for line in ("set Q --group [b]acme --reset", "resume Q --group late", "resume Q --group slow"):
        assert queue(line).exit_code == 0
    assert listed() == []


@pytest.mark.long
def test_limited_queue_is_not_reported_as_empty(queue):
    queue("set Q per_second=2/h")
    for _ in range(2):
        queue("send Q x")
    queue("receive Q --ack")

    assert [queue(f"receive {source}").exit_code for source in ("Q", "Q other", "--prefix Q")] == [3, 3, 3]
    for line in ("stats Q", "list --prefix Q", "receive Q"):
        assert "the queue's rate limit" in queue(line).output
    assert "2/h" in queue("stats Q").stdout


@pytest.mark.long
def test_order_of_an_ordinary_message_group_keeps_its_exit_codes(queue):
    for _ in range(2):
        queue("send Q x --group a")
    queue("receive Q")

    assert [queue(line).exit_code for line in ("receive Q", "receive Q b", "run --idle 0 Q -- true")] == [5, 5, 0]


@pytest.mark.long
@pytest.mark.parametrize("source", ["Q", "--prefix Q"], ids=["name", "prefix"])
def test_idle_worker_waits_for_a_rate(queue, key, exits, monkeypatch, source):
    """The limit is lifted only after the worker has found it."""

    async def find_and_lift(client, source):
        found = await find(client, source)
        await client.ask("queue.config", {"queue": key, "per_second": 0})
        return found

    find = worker.find_held_back
    monkeypatch.setattr(worker, "find_held_back", find_and_lift)
    monkeypatch.setattr(worker, "TAKE_SECONDS_MIN", 0.01)
    queue("set Q per_second=1/h")
    for _ in range(3):
        queue("send Q x")

    assert queue(f"run --idle 0 {source} -- true").exit_code == 0
    assert json.loads(queue("stats Q --json").stdout)["acknowledged_total"] == 3


@pytest.mark.long
@pytest.mark.parametrize("delay_s", [0, 0.4], ids=["prompt", "the rate opens before the statistics are read"])
def test_idle_worker_waits_for_the_rate_of_a_group_but_not_for_a_paused_one(queue, monkeypatch, delay_s):
    async def find_late(*arguments):
        await asyncio.sleep(delay_s)
        return await find_held_back(*arguments)

    monkeypatch.setattr("mufakat_cli.queue.worker.find_held_back", find_late)
    queue("set Q group_per_second=3")
    queue("pause Q --group a")
    for group in "abb":
        queue(f"send Q x --group {group}")

    result = queue("run --idle 0 Q -- true")

    assert result.exit_code == 3 and "a pause of a message group" in result.stderr
    assert json.loads(queue("stats Q --json").stdout)["ready"] == 1


@pytest.mark.long
@pytest.mark.parametrize(
    ("code", "scope", "told", "is_held"),
    [
        (75, "queue", "hold on the queue", True),
        (75, "group", "cannot hold its group", False),
        (1, "queue", "", False),
    ],
)
def test_only_exit_code_75_asks_for_a_hold(queue, exits, code, scope, told, is_held):
    for _ in range(2):
        queue("send Q x")
    queue("set Q retry_delay=300")
    exits.append(code)

    result = queue(f"run --idle 0 --hold {scope} --delay 600 Q -- true")

    stats = json.loads(queue("stats Q --json").stdout)
    assert (result.exit_code, stats["delayed"], stats["ready"]) == ((3, 1, 1) if is_held else (1, 1, 0))
    assert told in result.stderr


@pytest.mark.long
def test_prefix_ignores_a_paused_dead_letter_queue(queue):
    for line in ("set source-Q dead_letter_queue=Q:dead", "send Q:dead x", "pause Q:dead"):
        queue(line)

    lines = ("receive --prefix Q:", "run --idle 0 --prefix Q: -- true", "receive Q:dead Q:other")
    assert [queue(line).exit_code for line in lines] == [5, 0, 3]


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"limited_by": "per_second"}, "the queue's rate limit"),
        ({"limited_by": "per_second", "oldest_age_s": LIMITED_SECONDS - 1}, None),
        ({"limited_by": "group_concurrency"}, None),
        ({"limited_by": "group_concurrency", "settings": {"group_concurrency": 3}}, "group's concurrency limit"),
        ({"limited_by": "paused", "settings": {"paused": True}}, None),
    ],
)
def test_doctor_names_the_limit_of_an_old_backlog(changes, cause):
    found = findings_of({}, {}, [ROW | changes], (), ())

    assert [cause in each.advice for each in found] == ([True] if cause else [])


def test_doctor_asks_for_no_more_workers_if_a_limit_blocks_a_schedule():
    schedule = {"name": "sync", "queue": "jobs", "last_outcome": "skipped"}

    *_, blocked = findings_of({}, {}, [ROW | {"limited_by": "hold"}], (), (), {}, [schedule])

    assert "`sync`" in blocked.what and "a worker's hold on the queue" in blocked.advice


async def test_top_names_the_limit():
    async def ask_all(*_, **__):
        return [{}]

    activity = {"queues": [ROW | {"enqueued_total": 2, "delivered_total": 0}], "next": None}
    script = {"queue_stats": ROW | {"limited_by": "concurrency"}, "lock_list": {"locks": []}}
    async with scripted(queue_activity=activity, **script) as (client, _):
        view = top.TopView(SimpleNamespace(client=client), SimpleNamespace(ask_all=ask_all))
        sample = await view.poll()
    with (screen := console()).capture() as captured:
        screen.print(view.render(sample, 40))

    assert view.document(sample)["queues"][0]["limited_by"] == "concurrency"
    assert "the queue's concurrency limit" in captured.get()
