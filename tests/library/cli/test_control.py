"""Tests `mufakat partition`, `heal` and `transfer-leader` with fake nodes, and how other commands show a partition.

tests/cluster/test_control_commands.py runs the commands on real nodes.
"""

import json
from collections.abc import Mapping
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner, Result

from mufakat._connection.link import Answer, NodeLost
from mufakat_cli import status as status_command
from mufakat_cli.commands import DATA
from mufakat_cli.control import heal, partition, transfer_leader
from mufakat_cli.findings.elections import ELECTIONS_MANY
from mufakat_cli.output import console
from mufakat_cli.site import Site
from mufakat_cli.watch import Sample, WatchView
from mufakat_server.common.settings.parsers import GROUPS
from mufakat_server.services.operations import partitions
from tests.library.cli.node_answers import (
    AWAY,
    DAMAGED,
    LEADERLESS,
    LOCAL,
    NODES,
    Answers,
    elections,
    findings_of,
    status,
)

NEW = status(partitions_allowed=True)
CUT = {**LEADERLESS, "partitions_allowed": True, "partition": {"active": True, "seconds_left": 42.5}}
ARMED = {**NEW, "partition": {"active": False, "seconds_left": 42.5}}
IS_CUT = "is partitioned from its peers on request, for another 42 s"


class FakeSite(Site):
    """A `Site` without connections. Nodes `a`, `b` and `c` form the group `lock`, and `a` leads."""

    def __init__(self) -> None:
        self.status: Answers = dict.fromkeys(NODES, NEW)
        #: The response or the error of each node that does not succeed.
        self.failures: dict[str, Answer | NodeLost] = {}
        self.asked: list[tuple[str, Mapping[str, Any]]] = []

    async def __aenter__(self) -> FakeSite:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    async def ask_all(self, operation: str) -> list[Answers]:
        return [self.status]

    def _stream_to(self, node: str) -> Any:
        return SimpleNamespace(ask=partial(self._respond, node))

    async def _respond(self, node: str, operation: str, body: Mapping[str, Any], *_: object) -> Answer:
        self.asked.append((node, body))
        failure = self.failures.get(node)
        if isinstance(failure, NodeLost):
            raise failure
        responses: dict[str, dict[str, Any]] = {
            "admin.partition": {"partition": {"active": not body.get("at_next_write"), "seconds_left": 60.0}},
            "admin.heal": {"healed": True},
            "admin.transfer_leader": {"group": body.get("group"), "previous": "a", "leader": body.get("to") or "b"},
        }
        return failure or Answer(200, {"ok": True, "term": 4, **responses[operation]})


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> FakeSite:
    fake = FakeSite()
    for module in (heal, partition, transfer_leader, status_command):
        monkeypatch.setattr(module, "Site", lambda _: fake)
    return fake


def run(line: str, **environ: str) -> Result:
    return CliRunner(env={"MUFAKAT_NODES": LOCAL[0], **environ}).invoke(DATA, line.split(), prog_name="mufakat")


def test_constants_equal_those_of_the_server():
    assert partitions.PARTITION_SECONDS_DEFAULT == partition.PARTITION_SECONDS_DEFAULT
    assert partitions.PARTITION_SECONDS_MAX == partition.PARTITION_SECONDS_MAX
    assert partitions.DELAY_MS_MAX == partition.DELAY_MS_MAX
    assert tuple(GROUPS) == transfer_leader.GROUPS


def test_partition_says_when_it_ends_in_the_syntax_of_the_user(site):
    done = run("partition b b --seconds 1m30s", _MUFAKAT_CALLER="docker compose", MUFAKAT_NODE_ID="a")

    assert [("b", {"seconds": 90, "at_next_write": False, "delay_ms": 0})] == site.asked
    assert done.output == (
        "b is cut off from its peers.\n"
        "The partition ends in 1 min 30 s, or with `docker compose exec a mufakat heal`.\n"
    )


def test_a_delay_is_sent_in_milliseconds_and_costs_no_majority(site):
    done = run("partition a b --delay 0.15")

    assert [150, 150] == [body["delay_ms"] for _, body in site.asked]
    assert done.stdout.startswith("a needs 150 ms longer for each round trip") and not done.stderr


def test_partition_at_the_next_write_is_not_reported_as_begun(site):
    assert run("partition a --at-next-write").stdout.startswith("a will be cut off at its next write")


@pytest.mark.parametrize(
    ("changes", "named", "missing"),
    [({}, "a b", "a, b"), ({"c": CUT}, "a", "a, c"), ({"c": AWAY}, "a", "a"), ({"c": ARMED}, "a", "")],
)
def test_partition_warns_if_a_group_loses_its_majority(site, changes, named, missing):
    site.status |= changes

    done = run(f"partition {named} --json")

    assert ["lock"] * bool(missing) == json.loads(done.stdout)["without_majority"]
    assert bool(missing) == (f"`lock` has no majority without {missing}," in done.stderr)


def test_the_only_voter_keeps_its_majority(site):
    site.status = {"a": status(voters=("a",), partitions_allowed=True)}

    done = run("partition a")

    assert (0, "") == (done.exit_code, done.stderr)


@pytest.mark.parametrize(
    ("line", "changes", "code", "message"),
    [
        ("partition a x\x1b", {}, 2, "There is no node `x\\u001b`. The nodes are a, b, c."),
        ("partition a --seconds 1h1s", {}, 2, "at most 3600 seconds"),
        ("partition a --seconds 0", {}, 2, "above 0"),
        ("partition a --delay 150", {}, 2, "at most 2 seconds"),
        ("partition a --delay 1 --at-next-write", {}, 2, "either --delay or --at-next-write"),
        ("partition", {}, 2, "Missing argument"),
        ("partition a b", {"b": status(partitions_allowed=False)}, 1, "disabled on b, so nothing was changed"),
        ("partition a b", {"b": AWAY}, 4, "b does not respond, so nothing was changed"),
        ("heal a x", {"a": CUT}, 2, "There is no node `x`"),
        ("transfer-leader --to x", {}, 2, "There is no node `x`"),
        ("transfer-leader --to b --group cache", {}, 2, "b does not serve `cache`"),
        ("transfer-leader --to b", {"b": CUT}, 1, "b is partitioned, so it cannot lead"),
        ("transfer-leader --to b", {"b": AWAY}, 4, "b does not respond"),
        ("transfer-leader", {"a": CUT, "b": CUT}, 4, "`lock` has no majority without a, b. `mufakat heal`"),
        ("transfer-leader --group queue", {}, 4, "No voter of `queue` is available"),
    ],
)
def test_a_mistake_changes_nothing(site, line, changes, code, message):
    site.status |= changes

    done = run(line)

    assert (code, []) == (done.exit_code, site.asked)
    assert message in done.stderr


def test_a_partial_failure_tells_which_nodes_are_cut_off(site):
    site.failures = {"b": Answer(403, {"reason": "forbidden", "detail": "Use an admin."}), "c": NodeLost()}

    text, document = run("partition a b c"), run("partition a b c --json")

    assert (6, 6) == (text.exit_code, document.exit_code)
    assert text.stdout.startswith("a is cut off from its peers.\nThe partition ends")
    assert text.stderr.startswith("b: Use an admin. c: The node stopped responding, so the outcome is unknown.")
    told = json.loads(document.stdout)
    assert (False, ["a"]) == (told["ok"], [*told["partitions"]])


def test_heal_fails_for_the_nodes_that_do_not_respond(site):
    site.status = {"a": CUT, "b": NEW, "c": AWAY, "d": ARMED}

    done = run("heal --json")

    assert {"ok": False, "healed": ["a", "d"], "unreachable": ["c"]}.items() <= json.loads(done.stdout).items()
    assert 4 == done.exit_code and done.stderr.startswith("c: The node does not respond.")
    assert 0 == run("heal a b d").exit_code


def test_heal_calls_a_delay_a_delay(site):
    site.status = {"a": {**CUT, "partition": {"active": False, "seconds_left": 5.0, "delay_ms": 150}}}

    assert "The delay of a has ended.\n" == run("heal a").stdout


def test_heal_fails_for_a_named_node_that_does_not_respond_but_heals_the_others(site):
    site.status = {"a": CUT, "b": CUT, "c": AWAY}

    done = run("heal a c")

    assert (4, "The partition of a has ended.\n", [("a", {})]) == (done.exit_code, done.stdout, site.asked)


def test_heal_without_a_partition_succeeds(site):
    done = run("heal")

    assert (0, "There is no partition on a, b, c.\n") == (done.exit_code, done.output)


@pytest.mark.parametrize(
    ("line", "changes", "asked", "printed"),
    [
        ("", {}, "a", "b is now the leader of lock in term 4, after a.\n"),
        ("--to a", {}, "a", "a is already the leader of lock in term 4.\n"),
        ("--to c", {"a": CUT}, "b", "c is now the leader of lock in term 4, after a.\n"),
    ],
)
def test_transfer_asks_the_leader_unless_it_is_partitioned(site, line, changes, asked, printed):
    site.status |= changes

    done = run(f"transfer-leader {line}")

    assert ([asked], printed) == ([node for node, _ in site.asked], done.output)


def test_the_group_of_a_transfer_follows_from_the_successor(site):
    group = {**NEW["groups"]["lock"], "voters": ("q",), "leader": "q"}
    site.status["q"] = {**NEW, "groups": {"queue": group}}

    run("transfer-leader --to q")

    assert [("q", {"group": "queue", "to": "q"})] == site.asked


def test_status_and_watch_show_a_partition(site):
    site.status["b"] = CUT
    screen = console()

    with screen.capture() as captured:
        screen.print(WatchView(site).render(Sample(site.status, []), 20))

    assert [False, False, True, False] == [IS_CUT in line for line in captured.get().splitlines()]
    assert f"b {IS_CUT}. `mufakat heal` ends the partition.\n" in run("status").stdout
    described = json.loads(run("status --json").stdout)["nodes"]
    assert [None, CUT["partition"], None] == [each["partition"] for each in described]


LEADER = {**NEW, "groups": {"lock": {**NEW["groups"]["lock"], "role_name": "leader", "connected": ("c",)}}}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"a": LEADER, "b": CUT}, [f"b {IS_CUT}."]),
        (
            {"a": LEADERLESS, "b": CUT, "c": AWAY},
            [f"b {IS_CUT}. `lock` rejects all requests: it has no majority without b.", "c does not respond."],
        ),
        (
            {"a": CUT, "b": AWAY, "c": AWAY},
            [f"a {IS_CUT}.", "`lock` rejects all requests: 1 of 3", "b does not respond.", "c does not respond."],
        ),
        (
            {"b": {**DAMAGED, "partition": CUT["partition"]}},
            [f"b {IS_CUT}.", "b is not ready for `lock`"],
        ),
    ],
)
def test_doctor_reports_a_partition_instead_of_its_symptoms(changes, expected):
    """Problems with another cause are still reported."""
    answers = {**dict.fromkeys(NODES, NEW), **changes}

    found = findings_of(answers, {"a": elections(count=ELECTIONS_MANY)}, [], LOCAL, ("lock",))

    assert expected == [each.what[: len(start)] for each, start in zip(found, expected, strict=True)]
    assert "`mufakat heal` ends the partition." == found[0].advice


def test_doctor_reports_a_partition_that_waits_for_a_write():
    (found,) = findings_of({"a": ARMED, "b": NEW, "c": NEW}, {}, [], LOCAL, ("lock",))

    assert "a will be partitioned from its peers on request, if it sends a write within 42 s." == found.what


def test_doctor_names_experiments_as_a_cause_of_elections_if_partitions_are_allowed():
    (found,) = findings_of(dict.fromkeys(NODES, NEW), {"a": elections(count=ELECTIONS_MANY)}, [], LOCAL, ("lock",))

    assert "Requested partitions also cause elections." in found.advice


def test_doctor_does_not_count_an_election_that_any_node_knows_as_a_transfer():
    seen = {"a": elections(count=ELECTIONS_MANY), "b": elections(count=1, first_step="transfer")}

    assert [] == findings_of(dict.fromkeys(NODES, NEW), seen, [], LOCAL, ("lock",))
