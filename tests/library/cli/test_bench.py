"""Tests `mufakat bench` against a real node. A proxy loses writes and responses, to show that the checks work."""

import json
import os
import pty
import signal
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from aiohttp import ClientSession, hdrs, web
from click.testing import CliRunner

import mufakat
from bench.node import START_SECONDS_MAX
from mufakat_cli.bench import run
from mufakat_cli.bench.workloads import queues, workload
from mufakat_cli.bench.workloads.workload import Plan
from mufakat_cli.commands import DATA
from tests.cluster.tools import ask, single_node, wait_raised, wait_until
from tests.helpers import serving
from tests.library.adapters import MUFAKAT
from tests.released import FLOOR_RELEASE
from tests.released.checkout import released_node

TOKENS = "admin:admin-token,reader:reader-token,client:client-token,client name=team prefix=team: token=team-token"
ADMIN = {"Authorization": "Bearer admin-token"}
#: Each client still runs one operation.
BRIEFLY = ("--seconds", "0.001")
UNKNOWN = (504, {"ok": False, "reason": "outcome_unknown", "detail": "The outcome is unknown."})
NO_QUORUM = (503, {"ok": False, "reason": "no_quorum", "detail": "There is no majority."})


@pytest.fixture(scope="module")
def guarded_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with single_node(tmp_path_factory.mktemp("bench"), auth_tokens=TOKENS) as port:
        wait_raised(port, ADMIN)
        yield port


@pytest.fixture
def port(guarded_node: int) -> Iterator[int]:
    """A node with tokens. It is empty before each test."""
    yield guarded_node
    admin(guarded_node, "/admin/limits", {"group": "cache", "limits": {"lines_max": None, "bytes_max": None}})
    found = names(guarded_node)
    for route, field, kind in (("cache/delete", "key", "keys"), ("lock/force_release", "key", "locks")):
        for name in found[kind]:
            admin(guarded_node, f"/{route}", {field: name})
    for name in found["queues"]:
        admin(guarded_node, "/queue/delete", {"queue": name, "force": True})


def admin(port: int, path: str, body: object = None) -> dict:
    status, response = ask(port, path, body, headers=ADMIN)
    assert 200 == status, response
    return response


def names(port: int) -> dict[str, list[str]]:
    return {
        "locks": [each["key"] for each in admin(port, "/lock/list")["locks"]],
        "queues": [each["queue"] for each in admin(port, "/queue/list")["queues"]],
        "keys": [each["key"] for each in admin(port, "/cache/lines")["lines"]],
    }


def is_empty(port: int) -> bool:
    return not any(names(port).values())


def bench(port: int, *arguments: str, token: str = "admin-token"):
    return CliRunner().invoke(DATA, ["bench", "--node", f"http://127.0.0.1:{port}", "--token", token, *arguments])


def started(port: int, *arguments: str, **options) -> subprocess.Popen:
    """Starts a run that only the test ends."""
    connection = ("--node", f"http://127.0.0.1:{port}", "--token", "admin-token")
    command = [MUFAKAT, "bench", *connection, "--seconds", "100", "--rate", "20", *arguments]
    # The test runner may ignore SIGINT, and a child would inherit that.
    return subprocess.Popen(command, preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL), **options)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ("locks", "is not one of"),
        ("--seconds 0", "above 0"),
        ("--rate nan", "--rate"),
        ("--clients 0", "--clients"),
        ("--clients 100 --size 1000000", "at most 16 MiB"),
        ("--prefix \x1b[2J", "printable"),
    ],
)
def test_bad_options_are_rejected_before_connecting(arguments, said):
    result = bench(1, *arguments.split(" "))

    assert (2, True) == (result.exit_code, said in result.stderr)


@pytest.mark.long
def test_a_run_leaves_nothing_and_stores_no_idempotency_key(port):
    def keys_used():
        return [each["idempotency_keys_max"]["used"] for each in admin(port, "/admin/limits")["groups"].values()]

    before = keys_used()

    result = bench(port, *BRIEFLY)

    assert (0, 3) == (result.exit_code, result.stdout.count("none lost"))
    assert result.stdout.endswith("Nothing is left in the cluster.\n")
    assert is_empty(port)
    assert before == keys_used()


@pytest.mark.long
def test_a_client_token_with_a_prefix_leaves_only_an_empty_queue(port):
    result = bench(port, *BRIEFLY, "--prefix", "team:", token="team-token")

    (queue,) = admin(port, "/queue/list")["queues"]
    assert (0, 3) == (result.exit_code, result.stdout.count("none lost"))
    assert f"The empty queue `{queue['queue']}`" in result.stdout
    assert (0, 0, [], []) == (queue["ready"], queue["in_flight"], names(port)["locks"], names(port)["keys"])


@pytest.mark.long
@pytest.mark.parametrize(
    ("token", "said"), [("team-token", "--prefix"), ("reader-token", "role `client`"), ("wrong-token", "--token")]
)
def test_an_insufficient_token_ends_the_run_at_once(port, token, said):
    result = bench(port, "--seconds", "100", token=token)

    assert (1, True) == (result.exit_code, said in result.stderr)
    assert "Left in the cluster" not in result.stdout
    assert is_empty(port)


def fill(port: int, count: int, value: str = "v") -> list[str]:
    keys = [f"user:{number:02}" for number in range(count)]
    admin(port, "/cache/mput", {"items": [{"key": key, "val": value, "evictable": True} for key in keys]})
    return keys


@pytest.mark.long
@pytest.mark.parametrize(
    ("limits", "value", "size"),
    [({"lines_max": 52}, "v", 100), ({"bytes_max": 1 << 20}, "v" * 10_000, 100_000)],
    ids=["lines", "bytes"],
)
def test_a_nearly_full_cache_is_not_loaded(port, limits, value, size):
    admin(port, "/admin/limits", {"group": "cache", "limits": limits})
    keys = fill(port, 50, value)

    result = bench(port, *BRIEFLY, "--size", str(size), "--prefix", "team:", token="team-token")

    assert (1, True) == (result.exit_code, f"`{next(iter(limits))}`" in result.stderr)
    assert {"locks": [], "queues": [], "keys": keys} == names(port)


@pytest.mark.nightly
def test_a_run_stops_at_the_limit_of_a_group(port):
    admin(port, "/admin/limits", {"group": "queue", "limits": {"bytes_max": 1 << 20}})

    result = bench(port, "queue", "--clients", "16", "--size", "600000", "--seconds", "100")

    admin(port, "/admin/limits", {"group": "queue", "limits": {"bytes_max": None}})
    assert (1, True) == (result.exit_code, "reached a limit of `queue`" in result.stderr)
    assert is_empty(port)


@pytest.mark.nightly
@pytest.mark.parametrize("count", [85, 100])
def test_a_run_stops_if_others_fill_the_cache(port, count):
    """A hundred keys evict those of the run. That is no loss, and the run must not create them again."""
    admin(port, "/admin/limits", {"group": "cache", "limits": {"lines_max": 100}})

    with started(port, "cache", stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        wait_until(lambda: len(names(port)["keys"]) == 8, timeout_seconds=START_SECONDS_MAX)
        keys = fill(port, count)
        output, errors = process.communicate()

    assert (1, True, False) == (process.returncode, "could cause evictions" in errors, "LOST" in output)
    assert keys == names(port)["keys"]


@pytest.mark.nightly
def test_ctrl_c_on_a_terminal_replaces_the_live_table_with_the_summary(port):
    ours, theirs = pty.openpty()
    shown = b""
    with started(port, stdout=theirs, stderr=theirs, env=os.environ | {"TERM": "xterm"}) as process:
        os.close(theirs)
        while b"The last second" not in shown:
            shown += os.read(ours, 1 << 16)
        process.send_signal(signal.SIGINT)
        with suppress(OSError):
            while more := os.read(ours, 1 << 16):
                shown += more
    os.close(ours)

    assert 130 == process.returncode
    assert b"Nothing is left" in shown.rpartition(b"\x1b[2K")[2]
    assert is_empty(port)


@pytest.mark.nightly
def test_a_closed_pipe_ends_the_run_after_the_cleanup(port):
    with started(port, stdout=subprocess.PIPE, text=True) as process:
        next(line for line in process.stdout if "/s, p50" in line)
        process.stdout.close()

    assert 1 == process.returncode
    assert is_empty(port)


# A faulty cluster


@pytest.fixture
def faulty(port, capsys, monkeypatch):
    """Runs one client through a proxy, and returns the exit code and the service's summary.

    `faults` maps a route and the number of a request to a function. That function gets the request's body and a
    function that forwards it, and returns the status and the response. The third main write ends the run by SIGTERM.
    """
    monkeypatch.setattr(queues, "VISIBILITY_SECONDS", 0.5)
    monkeypatch.setattr(run, "BACKOFF_SECONDS", 0.01)

    async def run_through_proxy(service, faults):
        counts = Counter()

        async def relay(request):
            if hdrs.UPGRADE in request.headers:
                return web.Response(status=400)
            body = await request.json() if request.can_read_body else None

            async def forward(sent=body):
                url = f"http://127.0.0.1:{port}{request.path_qs}"
                async with session.request(request.method, url, json=sent, headers=ADMIN) as response:
                    return response.status, await response.json()

            counts[request.path] += 1
            if request.path in ("/lock/acquire", "/queue/push", "/cache/put") and counts[request.path] == 3:
                signal.raise_signal(signal.SIGTERM)
            fault = faults.get((request.path, counts[request.path])) or faults.get(request.path)
            status, response = await (fault(body, forward) if fault else forward())
            return web.json_response(response, status=status)

        app = web.Application()
        app.router.add_route("*", "/{path:.*}", relay)
        async with ClientSession() as session, serving(app) as proxy:
            plan = Plan(services=(service,), prefix="p-", seconds=100, clients=1, rate=None, size=20)
            async with mufakat.connect(str(proxy.make_url("/"))) as client:
                code = await run.run_benchmark(plan, client, is_json=True)
        return code, json.loads(capsys.readouterr().out.splitlines()[-1])["services"][service]

    return run_through_proxy


def dropped(status=200, **response):
    """The node never sees the request."""

    async def fault(body, forward):
        return status, {"ok": True, **response}

    return fault


def answered(status, response, *, is_executed):
    async def fault(body, forward):
        if is_executed:
            await forward()
        return status, response

    return fault


def changed(**fields):
    """The node executes another request."""
    return lambda body, forward: forward(body | fields)


LOSSES = {
    "a lock is not held": ("lock", ("/lock/acquire", 1), dropped(token=1), "no longer held"),
    "a token repeats": ("lock", ("/lock/release", 1), dropped(), "got the fencing token"),
    "a message is dropped": ("queue", ("/queue/push", 2), dropped(msg_id="1"), "Message 1 of"),
    "a message is damaged": ("queue", ("/queue/push", 2), changed(payload=f"{1:016}oops"), "Message 1 of"),
    "a first value is dropped": ("cache", ("/cache/put", 1), dropped(version=1), "was missing"),
    "a later value is dropped": ("cache", ("/cache/put", 2), dropped(version=10**9), "after version 1000000000"),
    "a value is damaged": ("cache", ("/cache/put", 2), changed(val="other"), "did not have the value"),
    "a read is stale": ("cache", ("/cache/get", 3), dropped(hit=True, val="old", version=1), "had version 1 "),
}


@pytest.mark.long
@pytest.mark.parametrize(("service", "request_", "fault", "said"), LOSSES.values(), ids=LOSSES)
async def test_a_loss_is_reported(faulty, port, service, request_, fault, said):
    code, summary = await faulty(service, {request_: fault})

    assert (1, 1) == (code, summary["lost"])
    assert said in summary["losses"][0]
    assert is_empty(port)


@pytest.mark.long
async def test_a_write_that_may_have_expired_is_no_loss(faulty, monkeypatch):
    monkeypatch.setattr(workload, "EXPIRED_AFTER_SECONDS", 0)

    code, summary = await faulty("queue", {("/queue/push", 2): dropped(msg_id="1")})

    assert (143, 0, 1) == (code, summary["lost"], summary["expired"])


@pytest.mark.long
@pytest.mark.parametrize("is_executed", [True, pytest.param(False, marks=pytest.mark.nightly)])
@pytest.mark.parametrize(
    "path", ["/lock/acquire", "/lock/release", "/queue/push", "/queue/deq", "/queue/ack", "/cache/put"]
)
async def test_an_unknown_outcome_is_an_error_but_no_loss(faulty, port, path, is_executed):
    """The third request is the last one, so the cleanup meets an unknown outcome, too."""
    fault = answered(*UNKNOWN, is_executed=is_executed)

    code, summary = await faulty(path.split("/")[1], {(path, 1): fault, (path, 3): fault})

    assert (143, 0, True, None) == (code, summary["lost"], summary["verified"], summary["left"])
    assert summary["errors"] >= 1
    assert is_empty(port)


@pytest.mark.long
@pytest.mark.parametrize(
    ("path", "first", "kind"),
    [("/lock/release", 3, "locks"), ("/queue/deq", 3, "queues"), ("/cache/delete", 1, "keys")],
)
async def test_a_failed_cleanup_says_what_is_left(faulty, port, monkeypatch, path, first, kind):
    monkeypatch.setattr(run, "CLEANUP_SECONDS_MAX", 0)
    faults = {(path, number): answered(*NO_QUORUM, is_executed=False) for number in range(first, 100)}

    code, summary = await faulty(path.split("/")[1], faults)

    assert (4, 0) == (code, summary["lost"])
    assert "expire in 300 s" in summary["left"]
    assert names(port)[kind]


@pytest.mark.nightly
def test_nodes_of_the_floor_release_can_be_loaded(tmp_path: Path):
    with released_node(FLOOR_RELEASE, tmp_path) as node:
        result = bench(node.port, "lock", "queue", "cache", "--seconds", "1.5")

        assert (0, 3) == (result.exit_code, result.stdout.count("none lost")), result.output
        assert is_empty(node.port)
