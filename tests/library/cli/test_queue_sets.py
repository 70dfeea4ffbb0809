"""Tests `mufakat queue receive` and `mufakat queue run` with several queues or a prefix."""

import json

import pytest
from click.shell_completion import ShellComplete

import mufakat.sync
from mufakat_cli.commands import DATA
from mufakat_cli.queue import worker
from tests.library import interpreters


@pytest.fixture
def parsed(cli, monkeypatch):
    """Returns the queues, the command and the warning that `queue run` derives from a command line."""
    found = []

    async def run(self, _):
        found.append((self._source.fields, " ".join(self._words)))
        return 0

    def parse(line):
        result = cli("queue", "run", *line.split())
        assert result.exit_code == 0, result.stderr
        return *found.pop(), result.stderr

    monkeypatch.setattr(worker.Worker, "run", run)
    return parse


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "queues", "command"),
    [
        ("a -- cat", {"queue": "a"}, "cat"),
        ("a cat --prefix b", {"queue": "a"}, "cat --prefix b"),
        ("a -- cat -- b", {"queue": "a"}, "cat -- b"),
        ("-- -a -- cat", {"queue": "-a"}, "cat"),
        ("--queue a -- cat", {"queue": "a"}, "cat"),
        ("--queue b --queue a --queue b -- cat -- c", {"queues": ("b", "a")}, "cat -- c"),
        ("--queue=b --queue=a --strict -- cat", {"queues": ("b", "a"), "strict": True}, "cat"),
        ("--prefix a: --idle 1 -- cat", {"prefix": "a:"}, "cat"),
    ],
)
def test_run_separates_the_queues_from_the_command(parsed, line, queues, command):
    assert parsed(line) == (queues, command, "")


@pytest.mark.long
def test_second_word_stays_the_command_and_gets_a_warning_if_it_looks_like_a_queue(parsed):
    queues, command, warning = parsed("a env -- cat")

    assert (queues, command) == ({"queue": "a"}, "env -- cat")
    assert "`env` is the command, not a queue" in warning


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "told"),
    [
        ("run", "Missing argument 'QUEUE'"),
        ("run a second -- cat", "There is no command `second`. For several queues, repeat --queue."),
        ("run --queue a env -- cat", "omit QUEUE"),
        ("run --prefix a env -- cat", "omit QUEUE"),
        ("run --prefix -- cat", "Give --queue or --prefix a value"),
        ("run --queue a --queue -- cat", "Give --queue or --prefix a value"),
        ("run --prefix a --", "Give the command"),
        ("run --prefix a --queue b -- cat", "--prefix and a name cannot be combined"),
        ("run --prefix a --strict -- cat", "--strict and --prefix cannot be combined"),
        ("run --follow-queue a -- cat", "Remove --follow-queue"),
        ("receive", "Missing argument 'QUEUE'"),
        ("receive --prefix=", "--prefix is empty"),
        ("receive a --prefix b", "--prefix and a name cannot be combined"),
    ],
)
def test_mistake_is_a_usage_error(cli, line, told):
    result = cli("queue", *line.split())

    assert result.exit_code == 2 and told in result.stderr


@pytest.mark.parametrize("name", ["run", "receive"])
def test_options_are_completed(name):
    offered = ShellComplete(DATA, {}, "mufakat", "").get_completions(["queue", name], "--")

    assert {"--prefix", "--strict"} <= {each.value for each in offered}


@pytest.mark.long
def test_receive_names_the_queue_of_each_message(cli, key):
    low, high = f"{key}:low priority", f"{key}:high"
    for queue, value in ((low, "a\nb"), (high, "1.10"), (low, "c")):
        cli("queue", "send", queue, value)

    assert cli("queue", "receive", "--strict", high, low, "--ack").stdout == f"{high}\t1.10\n"
    receipt, *rest = cli("queue", "receive", "--prefix", f"{key}:").stdout.split("\t")
    assert rest == [low, "a\\nb\n"]
    assert cli("queue", "ack", receipt).exit_code == 0
    assert cli("queue", "stats", low, "--json").stdout.count('"ready": 1') == 1


@pytest.mark.long
@pytest.mark.parametrize("count", ["1", "2"])
def test_json_of_a_set_has_the_fields_of_one_queue(cli, key, count):
    def fields(*names):
        text = cli("queue", "receive", *names, "--json", "--max", count).stdout
        varying = dict.fromkeys(("msg_id", "receipt", "age_s"))
        return json.loads(text, object_hook=lambda found: {**found, **varying, "has": [*found]})

    cli("queue", "send", key, "x", "--header", "a=b")
    expected = fields(key), fields(key)
    cli("queue", "send", key, "x", "--header", "a=b")

    assert (fields(key, "absent"), fields(key, "absent")) == expected


@pytest.mark.long
def test_exit_code_tells_an_empty_set_from_a_paused_queue(cli, key):
    cli("queue", "send", f"{key}:paused", "x")
    cli("queue", "pause", f"{key}:paused")

    assert cli("queue", "receive", f"{key}:a", f"{key}:b").exit_code == 5
    assert cli("queue", "receive", f"{key}:a", f"{key}:paused").exit_code == 3
    ran = cli("queue", "run", "--idle", "0", "--prefix", f"{key}:", "--", "cat")
    assert ran.exit_code == 3 and f"`{key}:paused` is paused" in ran.stderr


@pytest.mark.long
def test_run_tells_the_command_its_queue_and_has_one_concurrency(node, key, tmp_path):
    script = f'mkdir {tmp_path}/busy && echo "$MUFAKAT_QUEUE $(cat)" && rmdir {tmp_path}/busy'
    with mufakat.sync.connect(node) as client:
        client.queue(f"{key} low").send(3)
        client.queue(f"{key} high").send_many([1, 2])
    options = ("--strict", "--queue", f"{key} high", "--queue", f"{key} low", "--idle", "0")

    command = ("mufakat", "queue", "run", "--node", node, *options, "--", "sh", "-c", script)
    done = interpreters.run(command, check=True)

    assert done.stdout == f"{key} high 1\n{key} high 2\n{key} low 3\n"


@pytest.mark.long
def test_guard_gets_the_timeout_of_each_queue(cli, key, monkeypatch):
    times = {}

    async def run_in(_, pool, time_left_s, variables, stdin):
        times[variables["MUFAKAT_QUEUE"]] = round(time_left_s())
        return worker.Exit(code=0, signal=0, errno=0, has_expired=False)

    monkeypatch.setattr(worker.Guarded, "run_in", run_in)
    for visibility in (60, 600):
        cli("queue", "set", f"{key}:{visibility}", f"visibility={visibility}")
        cli("queue", "send", f"{key}:{visibility}", "x")

    cli("queue", "run", "--idle", "0", "--prefix", f"{key}:", "--", "true")

    assert times == {f"{key}:60": 40, f"{key}:600": 400}
