"""Tests that `mufakat doctor` finds each kind of problem, and reports no problem for a healthy cluster."""

import asyncio
import copy
import json
from random import Random
from typing import Any

import pytest
from aiohttp import web
from click.testing import CliRunner
from msgspec import convert

from mufakat_cli.commands import DATA
from mufakat_cli.connection import ConnectionInfo
from mufakat_cli.findings.batches import BatchRow, idle_batches
from mufakat_cli.findings.elections import ELECTIONS_MANY
from mufakat_cli.findings.queues import DEAD_LETTERS_MANY
from mufakat_cli.reports import Reason
from mufakat_cli.site import Site, view_of
from mufakat_server.raft.admission.messages import JoinRequest
from mufakat_server.raft.admission.reasons import GROUP_EXISTS, other_disk, reverted
from mufakat_server.raft.node import blocked_links
from tests.helpers import serving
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
from tests.library.scripted import ScriptedNode, scripted
from tests.raft.storage.builders import filled, segments
from tests.services.base.version_tools import write_raised
from tests.services.operations.overload_reports import overloaded
from tests.services.releases import NEXT


def findings(
    *,
    default: dict[str, Any] | None = None,
    elected: Answers | None = None,
    dead: int = 0,
    ready: int = 6,
    holds: int = 79,
    dead_elsewhere: int = 0,
    dead_fullness: float = 0.5,
    addresses: tuple[str, ...] = LOCAL,
    groups: tuple[str, ...] = ("lock",),
    **nodes: dict[str, Any] | Reason,
) -> str:
    """Returns the findings for a cluster that is healthy except for the given changes."""
    answers: Answers = {**dict.fromkeys(NODES, default or status()), **nodes}
    queue = {"queue": "jobs", "dead": dead, "ready": ready, "in_flight": 1, "delayed": 0, "bytes": 300}
    queue["settings"] = {"max_messages": 10, "max_bytes": 1_000, "dead_letter_queue": "failed"}
    queue |= {"dead_elsewhere": dead_elsewhere, "dead_fullness": dead_fullness}
    limit = {"used": holds, "value": 100, "when_full": "rejects"}
    limits = {"a": {"groups": {"lock": {"holds_max": limit}}}, "b": AWAY}
    found = findings_of(answers, elected or {"a": elections()}, [queue], addresses, groups, limits)
    return "\n".join(each.what for each in found)


@pytest.mark.parametrize(
    ("policy", "chosen", "count"),
    [("volatile-first", False, 1), ("volatile-first", True, 0), ("copies-lru", False, 0)],
)
def test_only_an_old_eviction_policy_that_nobody_has_chosen_is_reported(policy, chosen, count):
    answer = {"policy": policy, "chosen": chosen}

    found = findings_of({}, {}, [], [], [], eviction={"a": answer, "b": answer, "c": AWAY})

    assert ["`mufakat cache eviction copies-lru`" in each.advice for each in found] == [True] * count


@pytest.mark.parametrize("legacy_lines", [0, 7])
def test_keys_that_an_upgraded_cache_may_still_evict_are_reported(legacy_lines):
    answer = {"policy": "copies-lru", "chosen": False, "legacy_lines": legacy_lines}

    found = findings_of({}, {}, [], [], [], eviction={"a": answer, "b": AWAY})

    assert ["`mufakat cache eviction copies-lru`" in each.advice for each in found] == [True] * bool(legacy_lines)


def test_unusable_token_file_is_reported():
    found = findings(b=status(token_file_problem="/tokens is missing"))

    assert found == "b has an unusable token file: /tokens is missing."


def test_full_disk_limit_is_reported_once_with_the_largest_queue():
    row = {"dead": 0, "ready": 1, "in_flight": 0, "delayed": 0, "settings": {"max_bytes": 1_000}}
    queues = [{**row, "queue": "mail", "bytes": 50}, {**row, "queue": "reports", "bytes": 850}]
    limit = {"used": 900, "value": 1_000, "when_full": "rejects"}
    of_queue = {"disk_bytes_max": limit, "bytes_max": {**limit, "follows": "disk_bytes_max"}}
    limits = {"a": {"groups": {"queue": of_queue}}}

    found = findings_of(dict.fromkeys(NODES, status()), {"a": elections()}, queues, LOCAL, ("lock",), limits)

    assert [each.what for each in found] == [
        "`queue` uses 900 of 1000 (limit `disk_bytes_max`). The largest queue is `reports`."
    ]


@pytest.mark.parametrize(("records", "names_keep"), [(8, True), (1, False)])
def test_advice_for_a_full_queue_names_keep_if_records_are_the_cause(records, names_keep):
    counts = {"ready": 8 - records, "waiting": 1, "records": records, "bytes": 900, "record_bytes": 100 * records}
    queues = [{"queue": "jobs", **counts, "settings": {"max_messages": 10, "max_bytes": 1_000}}]
    limit = {"value": 1_001, "used": 900, "when_full": "rejects"}
    limits = {"a": {"groups": {"queue": {"disk_bytes_max": limit, "memory_bytes_max": limit}}}}

    found = findings_of(dict.fromkeys(NODES, status()), {}, queues, LOCAL, ["lock"], limits)

    assert ["`keep`" in each.advice for each in found] == [names_keep] * 4


def test_only_the_first_idle_batches_are_named():
    row = {"name": "scan", "state": "failed", "counts": {"members": 2, "unfinished": 0}}
    rows = [row | {"idle_s": 3_600}] * 7 + [row | {"idle_s": 3_599}]

    *named, rest = idle_batches(convert(rows, list[BatchRow]))

    assert ["`mufakat queue batch scan --only failed`" in each.advice for each in named] == [True] * 5
    assert rest.what.endswith("at least 2.")


def test_limit_that_follows_another_is_reported_if_its_own_usage_is_higher():
    """Small messages reserve more memory than they have bytes."""
    disk = {"used": 300, "value": 1_000, "when_full": "rejects"}
    of_queue = {"disk_bytes_max": disk, "memory_bytes_max": {**disk, "used": 950, "follows": "disk_bytes_max"}}
    limits = {"a": {"groups": {"queue": of_queue}}}

    found = findings_of(dict.fromkeys(NODES, status()), {"a": elections()}, [], LOCAL, ("lock",), limits)

    assert [each.what for each in found] == ["`queue` uses 950 of 1000 (limit `memory_bytes_max`)."]


def test_small_disk_is_reported_before_the_queues_reject_sends():
    disk = {"free_bytes": 300 << 20, "total_bytes": 1 << 30, "margin_bytes": 256 << 20}

    assert findings(b=status(disk=disk)).startswith("The disk of b is nearly full")


def test_data_limits_that_do_not_fit_into_memory_are_reported():
    small, large = ({"limit_bytes": mib << 20, "needed_bytes": 600 << 20} for mib in (256, 600))

    found = findings(a=status(memory=large), b=status(memory=small))

    assert found == "b has a memory limit of 256 MiB, but its data limits need 600 MiB."


def test_healthy_cluster_has_no_findings():
    assert "" == findings()


@pytest.mark.parametrize(
    ("running_s", "waiting_s", "outcome", "expected"),
    [
        (899, 899, "skipped", []),
        (3_599, None, "fired", []),
        (3_600, None, "fired", [("has been running for", "restart its worker")]),
        (900, None, "skipped", [("`sync` skips its runs", "restart its worker")]),
        (None, 900, "skipped", [("`sync` skips its runs", "Start more workers")]),
    ],
)
def test_long_jobs_and_blocked_schedules_are_reported(running_s, waiting_s, outcome, expected):
    queue = {"queue": "jobs", "dead": 0, "ready": 0, "in_flight": 1, "delayed": 0, "bytes": 300}
    queue |= {"oldest_running_s": running_s, "oldest_age_s": waiting_s}
    schedule = {"name": "sync", "queue": "jobs", "last_outcome": outcome}

    found = findings_of(dict.fromkeys(NODES, status()), {}, [queue], LOCAL, ("lock",), {}, [schedule])

    for finding, (what, advice) in zip(found, expected, strict=True):
        assert what in finding.what and advice in finding.advice


@pytest.mark.parametrize(
    ("age_s", "is_paused", "count"), [(None, False, 0), (599, False, 0), (600, False, 1), (600, True, 0)]
)
def test_declared_schedule_without_a_worker_is_reported(age_s, is_paused, count):
    schedule = {"name": "jobs:f", "queue": "jobs", "last_outcome": None, "declared_age_s": age_s, "paused": is_paused}

    found = findings_of(dict.fromkeys(NODES, status()), {}, [], LOCAL, ("lock",), {}, [schedule])

    assert ["No worker has declared the schedule `jobs:f`" in each.what for each in found] == [True] * count
    assert all("refused declaration" in each.advice for each in found)


@pytest.mark.parametrize(("snoozed_s", "count"), [(None, 0), (3_599, 0), (3_600, 1)])
def test_a_job_that_has_been_snoozed_for_an_hour_is_named(snoozed_s, count):
    queue = {"queue": "jobs", "dead": 0, "ready": 0, "in_flight": 0, "delayed": 1, "bytes": 300}
    queue |= {"longest_snoozed_s": snoozed_s, "longest_snoozed_id": "17"}

    found = findings_of(dict.fromkeys(NODES, status()), {}, [queue], LOCAL, ("lock",))

    assert [("Message 17" in each.what, "peek jobs --id 17" in each.advice) for each in found] == [
        (True, True)
    ] * count


def test_overloaded_nodes_share_one_finding_which_explains_the_elections():
    answers: Answers = {"a": status(**overloaded(4000)), "b": status(**overloaded(9000)), "c": status()}

    host, elected = findings_of(answers, {"a": elections(count=ELECTIONS_MANY)}, [], LOCAL, ("lock",))

    assert host.what == (
        "b: this host is overloaded. The node paused 18 times in the last 60 s, for 15% of the time. The longest "
        "pause took 500 ms. The node was not running for most of the pauses. Also affected: a."
    )
    assert elected.advice.startswith("The pauses of a, b are a likely cause.")


WIPED = copy.deepcopy(LEADERLESS)
WIPED["groups"]["lock"]["last_index"] = 0


@pytest.mark.parametrize(
    ("site", "what"),
    [
        ({"c": AWAY}, "c does not respond."),
        ({"a": LEADERLESS, "b": AWAY, "c": AWAY}, "`lock` rejects all requests: 1 of 3 nodes are known to run"),
        ({"a": LEADERLESS, "b": WIPED, "c": DAMAGED}, "`lock` rejects all requests: b, c lost the stored data"),
        ({"a": LEADERLESS, "b": WIPED, "c": AWAY}, "`lock` rejects all requests: b lost the stored data"),
        ({"default": DAMAGED}, "`lock` rejects all requests: a, b, c lost the stored data"),
        ({"groups": ("lock", "queue")}, "`queue` cannot be reached: none of its nodes responds."),
        ({"default": LEADERLESS}, "`lock` has no leader"),
        # The node is waiting to join, and knows no members yet.
        ({"default": status(None, (), not_ready={"lock": "no leader is known"})}, "`lock` has no leader"),
        ({"b": status(not_ready={"lock": "5000 entries behind"})}, "b is not ready for `lock`: 5000 entries behind."),
        ({"b": status(disk={"free_bytes": 1 << 20, "total_bytes": 100 << 30})}, "The disk of b is nearly full"),
        ({"b": status(certificates={"peers": 90_000.0})}, "certificate that b presents to peers expires in 1 d 1 h."),
        ({"default": status(voters=("a",))}, "a is the only voter of `lock`"),
        ({"addresses": ("http://10.0.0.7:8000",)}, "Anyone who can reach http://10.0.0.7:8000 has full access"),
        ({"b": status(version="1.1")}, "different releases: 1.0 on a, c; 1.1 on b."),
        ({"elected": {"a": elections(count=ELECTIONS_MANY)}}, f"`lock` had {ELECTIONS_MANY} elections"),
        ({"elected": {"a": elections(), "b": elections(1_060.0)}}, "clock of b is 1 min ahead of the clock of a."),
        ({"ready": 7}, "The queue `jobs` uses 8 of 10 (limit `max_messages`)."),
        ({"holds": 80}, "`lock` uses 80 of 100 (limit `holds_max`)."),
        ({"dead_elsewhere": DEAD_LETTERS_MANY}, f"The queue `jobs` has {DEAD_LETTERS_MANY} dead letters in `failed`"),
        ({"dead": DEAD_LETTERS_MANY}, f"The queue `jobs` has {DEAD_LETTERS_MANY} dead letters"),
        ({"dead": 1, "dead_fullness": 0.6}, "`jobs` use 60% of their space, and it refuses sends above 100%."),
        ({"dead_elsewhere": 1, "dead_fullness": 1.2}, "`jobs` use 120% of their space, so it refuses sends."),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_each_problem_is_reported(site, what):
    assert what in findings(**site)


def test_removed_node_that_is_stopped_is_no_problem():
    assert "" == findings(old=AWAY)
    assert "old does not respond" in findings(old=AWAY, groups=("lock", "queue"))


def test_one_ready_node_proves_that_its_group_works():
    """The other nodes may run behind a firewall."""
    assert "b does not respond.\nc does not respond." == findings(b=AWAY, c=AWAY)


@pytest.mark.parametrize(
    ("d", "what"),
    [
        (
            Reason("other_node", "is not at its address: x responds there"),
            "d is not at its address: x responds there.",
        ),
        (status(), "d is not connected to the leader of `lock`."),
    ],
)
def test_member_that_never_joined_gets_advice_on_removal(d, what):
    """The member was added with the address of another cluster's node, or it has a different secret."""
    leader = status()
    leader["groups"]["lock"] |= {"role_name": "leader", "learners": ("d",), "connected": NODES}

    (found,) = findings_of({"a": leader, "b": status(), "c": status(), "d": d}, {}, [], LOCAL, ["lock"])

    assert found.what == what
    assert "If h:8 is not its address: `mufakat member remove d`, then `mufakat member add d " in found.advice


def test_refused_connections_are_reported_instead_of_their_symptoms():
    leader = status(peer_refusals={"c": "wrong secret"})
    leader["groups"]["lock"] |= {"role_name": "leader", "connected": ("b",)}
    refused = {**LEADERLESS, "peer_refusals": {"a": "wrong secret"}}

    assert findings(a=leader, c=refused) == "Connections fail from a to c, c to a: wrong secret."


def test_node_behind_a_blocked_link_gets_advice_on_the_network():
    why = f"no entries have arrived from a for 5 s, although small messages arrive; {blocked_links.ADVICE}"

    (found,) = findings_of({"a": status(), "b": status(not_ready={"lock": why})}, {}, [], LOCAL, ["lock"])

    assert why in found.what and found.advice.startswith("Lower the MTU")


@pytest.mark.parametrize("has_field", [True, False], ids=["current", "0.5.0"])
@pytest.mark.parametrize(("term", "is_cause"), [(2, True), (ELECTIONS_MANY + 7, False)])
def test_only_a_step_down_before_one_of_the_elections_explains_them(term, is_cause, has_field):
    former = status()
    former["groups"]["lock"] |= {"step_down_term": term} if has_field else {}
    former["groups"]["lock"]["step_down_reason"] = why = "any text" if has_field else f"in term {term}, no large"

    (found,) = findings_of({"a": status(), "b": former}, {"a": elections(count=ELECTIONS_MANY)}, [], LOCAL, ["lock"])

    assert (f"b stepped down {why}" in found.advice) == is_cause


def test_wiped_node_gets_no_advice_to_wait():
    """The reason already contains the advice, and is reported once for all groups."""
    why = other_disk(JoinRequest("b", "b2", "h:2"))
    well, wiped = status(), status(not_ready={"lock": why, "queue": why})
    for each in (well, wiped):
        each["groups"]["queue"] = each["groups"]["lock"]

    (found,) = findings_of({"a": well, "b": wiped}, {}, [], LOCAL, ["lock", "queue"])

    assert found.what.startswith("b is not ready for `lock`, `queue`: its data directory is not the one")
    assert "`mufakat member remove b`" in found.what
    assert found.advice == ""


@pytest.mark.parametrize(("why", "last_index"), [(GROUP_EXISTS, 0), (reverted(""), 9)], ids=["lost", "reverted"])
def test_cause_is_reported_although_the_group_has_no_leader(why, last_index):
    waiting = status(leader=None, not_ready={"lock": "any text"}, not_ready_codes={"lock": {"code": why.code}})
    waiting["groups"]["lock"]["last_index"] = last_index

    found = findings(default=waiting, c=AWAY)

    assert "any text" in found
    assert "`lock` rejects all requests" in found


TOO_NEW = status(groups={}, too_new={"lock": "a release that supports log version 9"}, not_ready={"lock": "too new"})


@pytest.mark.parametrize(
    ("count", "what"),
    [
        (1, "a runs a release that is too old for its data of `lock`."),
        (2, "a, b run a release that is too old for their data of `lock`. All requests to `lock` are rejected."),
        (3, "a, b, c run a release that is too old for their data of `lock`. All requests to `lock` are rejected."),
    ],
    ids=["one", "a majority", "all"],
)
def test_nodes_that_are_too_old_get_only_the_advice_to_upgrade(count, what):
    """Advice to remove a member, to recover or to wait for an election would be wrong."""
    leader = status("c")
    leader["groups"]["lock"] |= {"role_name": "leader", "connected": ("b",)}
    nodes = {"a": TOO_NEW, "b": status("c"), "c": leader if count == 1 else LEADERLESS}

    (found,) = findings_of(nodes | dict.fromkeys(NODES[:count], TOO_NEW), {}, [], LOCAL, ["lock"])

    assert found.what == what
    assert found.advice.startswith("The data needs no repair. Install a release that supports log version 9, then ")
    assert found.advice.endswith("The other nodes run 1.0.") == (count < 3)


def test_all_expiring_certificates_are_one_finding_that_names_the_command():
    nodes = {node: status(certificates={"clients": 90_000.0, "peers": 200_000.0}) for node in NODES}

    (found,) = findings_of(nodes, {}, [], LOCAL, ["lock"])

    assert found.what == (
        "The certificates that a, b, c present to clients and peers must be renewed: the first expires in 1 d 1 h."
    )
    assert "`mufakat certs`" in found.advice


def test_expiring_ca_gets_no_advice_to_renew_the_certificates():
    report = status(certificates={"peers": 90_000.0}, certificate_authorities={"peers": 90_000.0})

    (found,) = findings_of(dict.fromkeys(NODES, report), {}, [], LOCAL, ["lock"])

    assert found.what == "The CA that signed the certificates of a, b, c for peers expires in 1 d 1 h."
    assert "Replace the CA" in found.advice


@pytest.mark.parametrize("seed", range(40))
def test_no_advice_starts_a_node_that_is_known_to_run(seed):
    """Five nodes respond, fail, are hidden by a firewall, or have stopped."""
    random, names = Random(seed), ("n1", "n2", "n3", "n4", "n5")
    kinds = {name: random.choice(("responds", "error", "hidden", "stopped")) for name in names} | {"n1": "responds"}
    running = [name for name in names if kinds[name] != "stopped"]
    leader = random.choice(running) if len(running) >= 3 else None
    answers: Answers = {}
    for name, kind in kinds.items():
        report = status(leader, names, not_ready={} if leader else {"lock": "no leader is known"})
        report["groups"]["lock"] |= {"role_name": "leader" if name == leader else "follower", "connected": running}
        answers[name] = {"responds": report, "error": Reason("error", "returns an error: It failed.")}.get(kind, AWAY)

    found = findings_of(answers, {}, [], LOCAL, ["lock"])

    starts = " ".join(each.advice for each in found if "start" in each.advice.lower())
    assert [name for name in names if name in starts] == [name for name in names if name not in running]
    assert any("rejects all requests" in each.what for each in found) == (leader is None)
    shown = [each.node for each in view_of(answers).replicas if "is connected to it" in each.why]
    assert shown == [name for name in names if kinds[name] == "hidden"]


@pytest.mark.parametrize("relay", ["fails", pytest.param("hangs", marks=pytest.mark.long)])
@pytest.mark.parametrize("cluster", ["ours", "other"])
async def test_node_that_the_gateway_cannot_reach_is_asked_directly(relay, cluster):
    @web.middleware
    async def block_relays(request, handler):
        if "node" not in request.query:
            return await handler(request)
        return web.Response(status=503) if relay == "fails" else await asyncio.Future()

    gateway = ScriptedNode(node_status=status())
    (app := gateway.application()).middlewares.append(block_relays)
    async with serving(app) as server, scripted(node_status={"id": "n"}) as (_, hidden):
        site = {"lock": [hidden.address.removeprefix("http://")]}
        gateway.greeting = {"node": "a", "nodes": ["a", "n"], "cluster": "ours", "site": site}
        hidden.cluster = cluster
        async with Site(ConnectionInfo((f"http://127.0.0.1:{server.port}",), None)) as site:
            (answers,) = await site.ask_all("node.status")

    assert (answers["n"], hidden.streams) == (({"ok": True, "id": "n"}, 1) if cluster == "ours" else (AWAY, 0))


async def test_other_node_at_a_members_address_is_detected():
    async with scripted(node_status=status()) as (_, node):
        node.nodes = ["n", "d"]
        async with Site(ConnectionInfo((node.address,), None)) as site:
            (answers,) = await site.ask_all("node.status")

    assert answers["d"] == Reason("other_node", "is not at its address: n responds there")
    assert isinstance(answers["n"], dict)


@pytest.mark.long
def test_doctor_exits_with_1_if_it_finds_a_problem(cli):
    done = cli("doctor", "--json")

    assert 1 == done.exit_code
    found = [each["what"] for each in json.loads(done.stdout)["findings"]]
    assert "node1 is the only voter of `lock`, `queue`, `cache`: if its disk fails, all data is lost." in found


def test_doctor_checks_a_data_directory(tmp_path):
    for group in ("lock", "queue"):
        filled(tmp_path / group)
    well = CliRunner().invoke(DATA, ["doctor", "--data-dir", str(tmp_path)])
    content = bytearray(segments(tmp_path / "queue")[0].read_bytes())
    content[900] ^= 1
    segments(tmp_path / "queue")[0].write_bytes(content)

    damaged = CliRunner().invoke(DATA, ["doctor", "--data-dir", str(tmp_path)])
    missing = CliRunner().invoke(DATA, ["doctor", "--data-dir", str(tmp_path / "none")])

    assert (0, 1, 2) == (well.exit_code, damaged.exit_code, missing.exit_code), well.output
    assert damaged.stdout.startswith(f"- {tmp_path}/queue is damaged: ") and "mufakat repair" in damaged.stdout
    assert 1 == missing.stderr.count("\n")


@pytest.mark.parametrize("snapshot", [False, True], ids=["log", "snapshot"])
def test_doctor_finds_a_later_log_version_in_a_data_directory(tmp_path, snapshot):
    write_raised(tmp_path / "lock", snapshot=snapshot)

    done = CliRunner().invoke(DATA, ["doctor", "--data-dir", str(tmp_path)])

    assert 1 == done.exit_code
    assert f"The data needs no repair. Install a release that supports log version {NEXT}." in done.stdout


def test_two_groups_that_both_serve_are_reported():
    def serving(life):
        healthy = status()
        return {**healthy, "groups": {"lock": {**healthy["groups"]["lock"], "ready": True, "life": life}}}

    assert findings(default=serving("g1")) == ""
    assert findings(default=serving("g1"), a=serving("r2")) == "`lock` exists twice: a and c serve different data."
