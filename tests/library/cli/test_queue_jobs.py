"""Tests the commands for the status of jobs and for batches against a real node."""

import json
import re
import shlex
import sys
from types import SimpleNamespace

import pytest

from mufakat_cli import connection
from mufakat_cli.findings import batches as batch_findings
from mufakat_cli.queue.waiting import wait_for_end
from tests.cluster.tools import ask


@pytest.fixture
def queue(cli, key):
    """Runs a `queue` command, in which Q is this test's name. Checks its exit code, and returns its output."""

    def run(line, code=0, stdin=None):
        result = cli("queue", *(word.replace("Q", key) for word in shlex.split(line)), stdin=stdin)
        assert result.exit_code == code, result.output
        return re.sub(" +", " ", result.output.replace(key, "Q")).strip()

    return run


@pytest.fixture
def post(node):
    def send(path, **body):
        status, answer = ask(int(node.rpartition(":")[2]), f"/queue/{path}", body)
        assert (status, answer["ok"]) == (200, True), answer
        return answer

    return send


@pytest.fixture
def finish(post, key):
    """Receives the next message of this test's queue, and ends or extends its delivery."""

    def run(how="ack", **fields):
        delivery = post("deq", queue=key)
        post(how, msg_id=delivery["msg_id"], receipt=delivery["receipt"], **fields)

    return run


def test_job_shows_its_progress_and_then_its_result(queue, finish, post):
    job = queue("send Q 1 --keep 1h")
    finish("extend", progress={"pages": 3})
    assert {"state in_flight", 'progress {"pages": 3}', "keep 1 h"} <= {*queue(f"job {job}").splitlines()}
    assert queue(f"job {job} --wait 0.01", 3) == f"The job {job} has not ended. Its state is `in_flight`."
    queue(f"job {job} --result", 3)

    post("ack", msg_id=job, result={"$bytes": "R0lG"})

    assert queue(f"job {job} --wait 60 --result") == '{"$bytes": "R0lG"}'
    assert queue(f"job {job} --result --raw") == "GIF"
    assert json.loads(queue(f"job {job} --wait 60 --json"))["state"] == "done"


def test_dead_job_is_shown_but_fails_a_wait(queue, finish):
    job = queue("send Q 1")
    finish("reject", reason="no such page")

    assert "ago: no such page" in queue(f"job {job}")
    assert queue(f"job {job} --wait 60", 1).endswith("in the state `dead`. Its last failure: no such page")


def test_missing_result_fails_only_if_it_was_requested(queue, finish):
    job = queue("send Q 1 --keep 60")
    finish(result_missing="too large")

    assert "result missing too large" in queue(f"job {job} --wait 60")
    assert queue(f"job {job} --result", 1).endswith("has no result: too large")


def test_job_without_keep_has_no_outcome(queue, finish, monkeypatch):
    job, read = queue("send Q 1"), connection.Cluster.read

    def read_after_the_end(cluster, operation, **fields):
        if fields.get("wait"):
            finish()
        return read(cluster, operation, **fields)

    monkeypatch.setattr(connection.Cluster, "read", read_after_the_end)

    assert "outcome is unknown. Send jobs with --keep" in queue(f"job {job} --wait 60", 5)
    assert "`keep`" in queue(f"job {job}", 5)


def test_kept_name_finds_and_cancels_its_job(queue):
    queue("set Q keep=60")
    job = queue("send Q 1 --once report --kept")

    queue("job --queue Q --once report --cancel")

    assert queue("send Q 2 --once report --kept") == job
    assert "`cancelled`" in queue("job --queue Q --once report --wait 60", 1)
    queue(f"job {job} --cancel", 5)


@pytest.mark.parametrize(
    "line",
    [
        *("job", "job 1 --queue a", "job --once a", "job 1 --queue a --once a", "job 1 --raw"),
        *("job 1 --cancel --wait 1", "batch --cancel", "batch --wait 1", "batch --only done"),
        *("send a 1 --kept", "send a 1 --once a --kept --until-started", "send a 1 --keep 0"),
        *("send a 1 --batch b", "send a 1 --member 1", "send a 1 --batch b --member 1 --once a"),
    ],
)
def test_contradicting_options_are_refused(queue, line):
    queue(line, 2)


def test_wait_shows_the_progress_in_a_terminal_and_erases_it(capsys, monkeypatch):
    answers = [{"ok": True, "ended": each == "done", "state": each} for each in ("in_flight", "ready", "done")]
    cluster = SimpleNamespace(read=lambda operation, wait: answers.pop(0))
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)

    last = wait_for_end(cluster, "queue.job", answers.pop(0), 60, lambda status: status["state"])

    assert (last["state"], capsys.readouterr().err) == ("done", "\rin_flight\rready    \r         \r")


def test_batch_is_filled_listed_and_awaited(queue, post, finish, key, monkeypatch):
    (final,) = post("batch/open", name=key, final=[{"queue": key, "payload": 0}])["msg_ids"]
    send = "send Q - --lines --batch Q --member page --keep 60"
    first, second = queue(send, stdin="1\n\n2").split()
    assert "already has their keys: 2" in queue(send, stdin="1\n\n2")
    post("batch/close", name=key)
    finish(result="one")

    assert re.search(r"^Q running 2 1 1 0 ", queue("batch"), re.MULTILINE)
    assert "1 of 2 members done, 0 failed). See `mufakat queue batch Q --only" in queue("batch Q --wait 0.01", 3)
    assert queue("batch Q --only unfinished").splitlines()[1:] == [f"page:3 ready {second} Q -"]
    assert "is closed" in queue("send Q 3 --batch Q --member late", 3)
    finish()

    monkeypatch.setattr(connection, "PAGE_MAX", 1)
    assert queue("batch Q --wait 60").endswith(f"{final} succeeded ready")
    assert queue("batch Q --members").splitlines()[1:] == [f"page:1 done {first} Q one", f"page:3 done {second} Q -"]
    page = json.loads(queue("batch Q --members --limit 1 --json"))
    assert "page:1" not in queue(f"batch Q --after {page['next']}")
    assert "members" not in json.loads(queue("batch Q --json"))
    assert "had already succeeded" in queue("batch Q --cancel", 5)


def test_batch_needs_no_other_program(queue):
    opening = "batch Q --open --then Q merge --on-failure Q alert"
    assert "state open" in queue(opening)
    assert "already exists" in queue(opening)
    job = queue("send Q page --batch Q --member 1 --keep 60")
    assert "state running" in queue("batch Q --close")
    for line in ("batch Q --then Q 1", "batch --open", "batch Q --close --cancel", "ack 1 2 --result 3"):
        queue(line, 2)

    queue(f"ack {queue('receive Q').split()[0]} --result '[1, 2]'")

    assert queue(f"job {job} --result") == "[1, 2]"
    assert queue("batch Q --close --wait 60").endswith("failed skipped")
    assert queue("receive Q --ack") == "merge"


def test_unknown_or_cancelled_batch_cannot_be_closed(queue):
    queue("batch Q --close", 5)
    queue("batch Q --open")
    queue("batch Q --cancel")

    for option in ("--open", "--close"):
        assert "was cancelled" in queue(f"batch Q {option}", 3)


def test_failed_batch_names_its_failed_members(queue, post, finish, key):
    post("batch/open", name=key)
    job = queue("send Q 1 --batch Q --member a")
    post("batch/close", name=key)
    finish("reject", reason="blurred")

    assert "--only failed" in queue("batch Q --wait 60", 1)
    assert queue("batch Q --only failed").endswith(f"a dead {job} Q blurred")


def test_cancellation_is_a_success_only_for_the_command_that_asks_for_it(queue, post, key):
    for line in ("batch Q", "batch Q --members", "batch Q --cancel", "send Q 1 --batch Q --member a"):
        assert "There is no batch" in queue(line, 5)
    post("batch/open", name=key)
    queue("send Q 1 --batch Q --member a")

    assert "state cancelled" in queue("batch Q --cancel --wait 60")
    queue("batch Q --wait 60", 1)
    queue("send Q 1 --batch Q --member b", 3)


def test_doctor_names_an_idle_batch_unless_its_members_are_delayed(cli, queue, post, key, monkeypatch):
    monkeypatch.setattr(batch_findings, "IDLE_BATCH_SECONDS", 0)
    monkeypatch.setattr(batch_findings, "NAMED_MAX", 1_000)
    for name in ("stuck", "delayed", "unclosed"):
        post("batch/open", name=f"{key}-{name}")
    queue("send Q 1 --batch Q-stuck --member a")
    queue("send Q 1 --batch Q-delayed --member a --delay 1d")

    found = re.findall(rf"`mufakat queue batch {key}-(.*)`", cli("doctor").stdout)

    assert found == ["unclosed --cancel", "stuck --only unfinished"]


@pytest.fixture
def mixed(queue, post, finish, key):
    """The queue has three records, two waiting messages and a ready one. One of each is in the group `g`."""
    assert not re.search("^(waiting|record)", queue("set Q keep=60") + queue("stats Q"), re.MULTILINE)
    for options in ("--group g", "", ""):
        queue(f"send Q 1 {options}")
    finish()
    finish()
    finish("reject")
    queue("purge Q --yes")
    post("batch/open", name=key, final=[{"queue": key, "payload": 0}, {"queue": key, "payload": 0, "group": "g"}])
    queue("send Q 1 --group g")


@pytest.mark.usefixtures("mixed")
def test_listings_show_records_and_waiting_messages(queue):
    assert {"waiting 2", "records 3", "records done 2"} <= {*queue("stats Q").splitlines()}
    assert queue("list --prefix Q").endswith("2 waiting for a batch, 3 records")
    for state, count in {"waiting": 2, "done": 2, "ended": 3}.items():
        assert len(queue(f"peek Q --state {state}").splitlines()) == 1 + count


@pytest.mark.usefixtures("mixed")
@pytest.mark.parametrize(
    ("line", "count"),
    [
        ("purge Q", 1),
        ("purge Q --state waiting", 2),
        ("purge Q --state ended", 3),
        ("purge Q --state done", 2),
        ("purge Q --state skipped", 0),
        *((f"purge Q --group g --state {state}", 1) for state in ("waiting", "ended", "done")),
        ("delete Q", 6),
    ],
    ids=lambda value: re.sub(r"[^a-z0-9]+", "_", str(value)),
)
def test_prompt_counts_what_is_removed(queue, line, count):
    assert f"would be lost: {count}." in queue(line, 2)
    assert queue(f"{line} --yes") == str(count)


def test_dead_letter_names_its_source_and_returns_there(queue, finish):
    queue("set Q dead_letter_queue=Q-dead")
    running, waiting = queue("send Q 1"), queue("send Q 2")
    for _ in range(2):
        finish("reject", reason="blurred")

    assert queue("receive Q-dead --wait 60").endswith(f"Message {running} has failed in `Q`: blurred")
    assert "Requeued: 1. IDs that" in queue(f"redrive Q-dead {running} {waiting}", 5)
    assert queue("receive Q --ack") == "2"
