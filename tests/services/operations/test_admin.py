"""Tests the health, status and metrics routes (services/operations/status.py) with fake Raft nodes."""

import asyncio
import os
from pathlib import Path
from unittest.mock import ANY

import prometheus_client.utils
import pytest
from aiohttp import web
from prometheus_client.parser import text_string_to_metric_families

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.system.disk_space import DiskSpace
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.admission.cluster_id import ClusterId
from mufakat_server.raft.core.types import Configuration, Role
from mufakat_server.raft.readiness import Reason
from mufakat_server.raft.reporting.status import NodeStatus
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.damaged import DamagedGroup
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.base.version import VERSION
from mufakat_server.services.operations import prometheus
from mufakat_server.services.operations.catalogue import OPERATIONS, SERVICES
from mufakat_server.services.protocols.http.routes import CONTEXT
from mufakat_server.services.server.web_app import application
from tests.helpers import serving
from tests.services.cluster import Replica, SharedLog

CLUSTER = "node1=127.0.0.1:8001,node2=127.0.0.1:8002,node3=127.0.0.1:8003"


def make_node(
    group: str, *, role: Role = Role.FOLLOWER, leader: str = "node2", not_ready: str = "", term: int = 7, **more
):
    """Returns a fake Raft node with a fixed status."""
    found = NodeStatus(
        id="node1",
        role=role,
        term=term,
        vote="",
        leader=leader,
        first_index=1,
        last_index=121,
        durable_index=121,
        commit_index=120,
        voters=("node1", "node2", "node3"),
        learners=(),
        elections=4,
        leader_changes=3,
        rejected_messages=0,
        group=group,
        applied_index=119,
        cluster_time_ms=5_000,
        not_ready=Reason("no_leader", not_ready) if not_ready else None,
        connected=("node2",),
        proposals=0,
        reads=0,
        stalls=0,
        uptime_ms=2_500,
        log_bytes=4_096,
        snapshot_index=100,
        **more,
    )
    machine = ReplicatedMachine(SERVICES["lock"].machine)
    machine.version = 3
    replica = Replica("node1", SharedLog(group))
    replica.status, replica.machine, replica.configuration = lambda: found, machine, Configuration(found.voters)
    return replica


def make_app(*nodes, **overrides) -> web.Application:
    groups = ",".join(node.group for node in nodes)
    settings = load_settings({}, {"cluster": CLUSTER, "cluster_secret": "x" * 16, "groups": groups, **overrides})
    metrics = Metrics()
    context = NodeContext(settings=settings, metrics=metrics, boot="b", nodes={node.group: node for node in nodes})
    app = application(context, OPERATIONS)
    prometheus.watch_nodes(metrics, app[CONTEXT].nodes)
    prometheus.watch_host(app[CONTEXT])
    return app


async def get_json(app: web.Application, path: str, **headers: str):
    async with serving(app) as client:
        response = await client.get(path, headers=headers)
        return response.status, await response.json()


async def test_health_shows_the_first_configured_group_at_the_top_level_and_all_under_groups():
    """Existing clients depend on these field names and types."""
    app = make_app(make_node("queue", role=Role.LEADER, leader="node1"), make_node("lock", term=9))

    status, answer = await get_json(app, "/health")

    first = {
        "ok": True,
        "status": "ok",
        "id": "node1",
        "node": "node1",
        "role": 2,
        "role_name": "leader",
        "term": 7,
        "leader": "node1",
        "commit_index": 120,
        "applied_index": 119,
    }
    second = {**first, "role": 0, "role_name": "follower", "term": 9, "leader": "node2"}
    assert (status, answer) == (200, {**first, "cluster": None, "groups": {"queue": first, "lock": second}})


@pytest.mark.parametrize("role", [Role.CANDIDATE, Role.PRE_CANDIDATE])
async def test_a_pre_candidate_is_reported_as_a_candidate(role):
    """Clients know only three Raft roles."""
    _, answer = await get_json(make_app(make_node("lock", role=role, leader="")), "/health")

    assert (answer["role"], answer["role_name"], answer["leader"]) == (1, "candidate", None)


async def test_health_and_liveness_do_not_depend_on_the_groups():
    """Both checks pass without a leader and during a slow start."""
    app = make_app(make_node("lock", not_ready="no leader is known"))
    assert (await get_json(app, "/livez"))[0] == 200
    app = make_app(make_node("lock"))
    app[CONTEXT].nodes.clear()

    status, answer = await get_json(app, "/health")

    assert (status, answer["id"], answer["groups"]) == (200, "node1", {})


async def test_readyz_returns_503_with_a_reason_for_each_unready_group():
    assert (await get_json(make_app(make_node("lock"), make_node("queue")), "/readyz"))[0] == 200
    app = make_app(make_node("lock"), make_node("queue", not_ready="no leader is known"), make_node("cache"))
    del app[CONTEXT].nodes["cache"]

    status, answer = await get_json(app, "/readyz")

    assert (status, answer["ok"], answer["reason"]) == (503, False, "not_ready")
    assert answer["reasons"] == {"queue": "no leader is known", "cache": "has not started yet"}
    assert "queue: no leader is known" in answer["detail"]


async def test_status_has_a_code_beside_each_reason():
    app = make_app(make_node("lock"), make_node("queue", not_ready="any text"), make_node("cache"))
    del app[CONTEXT].nodes["cache"]

    _, answer = await get_json(app, "/status")

    assert answer["not_ready"] == {"queue": "any text", "cache": "has not started yet"}
    assert answer["not_ready_codes"] == {
        "queue": {"code": "no_leader", "progress": None},
        "cache": {"code": "not_started", "progress": None},
    }


async def test_status_reports_the_node_and_each_group():
    nodes = (make_node("lock", membership="learner", lag=12), make_node("queue", disk_full=True))
    app = make_app(*nodes, data_dir="some/where")
    app[CONTEXT].host_state.cluster = ClusterId("c-1")
    async with serving(app) as client:
        before = await (await client.get("/status")).json()
        app[CONTEXT].space.disk_space = DiskSpace(free_bytes=5, total_bytes=9)
        answer = await (await client.get("/status")).json()

    of_the_node = {
        "members": {"node1": "127.0.0.1:8001", "node2": "127.0.0.1:8002", "node3": "127.0.0.1:8003"},
        "version": VERSION,
        "uptime_s": 2.5,
        "cluster": "c-1",
        "pid": os.getpid(),
        "data_dir": os.path.join(os.getcwd(), "some/where"),
        "disk": {"free_bytes": 5, "total_bytes": 9, "margin_bytes": 0},
        "memory": ANY,
    }
    expected = {
        "role_name": "follower",
        "term": 7,
        "vote": None,
        "leader": "node2",
        "commit_index": 120,
        "applied_index": 119,
        "last_index": 121,
        "snapshot_index": 100,
        "log_bytes": 4_096,
        "voters": ["node1", "node2", "node3"],
        "learners": [],
        "ready": True,
        "connected": ["node2"],
        "uptime_s": 2.5,
    }
    assert before["disk"] is None
    assert of_the_node.items() <= answer.items()
    of_lock, of_queue = answer["groups"]["lock"], answer["groups"]["queue"]
    assert {**expected, "membership": "learner", "lag": 12, "disk_full": False}.items() <= of_lock.items()
    assert {**expected, "membership": "voter", "lag": 0, "disk_full": True}.items() <= of_queue.items()


async def test_status_warns_while_authentication_is_off():
    _, off = await get_json(make_app(make_node("lock")), "/status")
    app = make_app(make_node("lock"), auth_tokens="reader:token-of-reader")
    _, on = await get_json(app, "/status", Authorization="Bearer token-of-reader")

    assert any("authentication is off" in warning for warning in off["warnings"])
    assert (off["authentication"], on["authentication"], on["warnings"]) == (False, True, [])


ZEROES = {
    "locks_acquired": 0, "locks_failed": 0, "locks_released": 0, "queue_push": 0, "queue_pop": 0, "cache_writes": 0,
    "cache_reads": 0,
}  # fmt: skip


@pytest.mark.parametrize(
    ("path", "accept"),
    [
        ("/metrics?format=json", "text/plain"),
        ("/metrics", "application/json, text/plain, */*"),
        ("/metrics", "text/plain;q=0.5, application/json;q=0.9"),
    ],
)
async def test_metrics_are_json_on_request(path, accept):
    """The response has seven integer counters under `metrics`. Each node counts the requests that it served."""
    app = make_app(make_node("lock"))
    app[CONTEXT].metrics.served.locks_acquired += 2

    status, answer = await get_json(app, path, Accept=accept)

    assert (status, answer) == (200, {"ok": True, "metrics": {**ZEROES, "locks_acquired": 2}})


PROMETHEUS, OPEN_METRICS = "text/plain", "application/openmetrics-text"


async def test_metrics_are_text_by_default():
    """The default is Prometheus text, even for a malformed `Accept` header. OpenMetrics must be requested."""
    # Older versions of prometheus-client do not read the version.
    for_a_bad_version = PROMETHEUS if hasattr(prometheus_client.utils, "parse_version") else OPEN_METRICS
    asked = {
        ("", "*/*"): PROMETHEUS,
        ("", ""): PROMETHEUS,
        ("", "text/html,application/xhtml+xml,*/*;q=0.8"): PROMETHEUS,
        ("", "text/plain, application/json;q=0.5"): PROMETHEUS,
        ("", "application/json;q=0"): PROMETHEUS,
        ("", "application/json;q=x"): PROMETHEUS,
        ("", "text/plain;version=1=2"): PROMETHEUS,
        ("", f"{OPEN_METRICS};version=x"): for_a_bad_version,
        ("", f"{OPEN_METRICS};version=1.0.0-rc"): for_a_bad_version,
        ("", ";;;,,,="): PROMETHEUS,
        ("?format=text", "application/json"): PROMETHEUS,
        ("", f"{OPEN_METRICS};version=1.0.0,text/plain;q=0.5"): OPEN_METRICS,
        ("?format=openmetrics", "*/*"): OPEN_METRICS,
    }
    async with serving(make_app(make_node("lock"))) as client:
        for (query, accept), kind in asked.items():
            response = await client.get(f"/metrics{query}", headers={"Accept": accept})
            text = await response.text()
            assert response.content_type == kind, (query, accept)
            assert (response.status, "# TYPE rpc_latency_seconds histogram" in text) == (200, True)
            assert text.endswith("# EOF\n") == (response.content_type == OPEN_METRICS)


async def test_an_unknown_metrics_format_is_rejected():
    status, answer = await get_json(make_app(make_node("lock")), "/metrics?format=xml")

    assert (status, answer["reason"]) == (400, "bad_request")
    assert "`json`" in answer["detail"]


async def test_concurrent_scrapes_are_serialized(monkeypatch):
    """Many concurrent scrapes would block the event loop, and a leader would lose its leadership."""
    under_way, most = 0, 0

    async def in_tiny_slices(items):
        nonlocal under_way, most
        under_way += 1
        most = max(most, under_way)
        for item in items:
            yield item
            await asyncio.sleep(0)
        under_way -= 1

    monkeypatch.setattr(prometheus, "in_slices", in_tiny_slices)
    async with serving(make_app(make_node("lock"))) as client:
        answers = await asyncio.gather(*(client.get("/metrics") for _ in range(5)))

    assert ([200] * 5, 1) == ([each.status for each in answers], most)


def values_of(page: str) -> dict[tuple[str, str | None], float]:
    """Parses a metrics page into values by (metric name, group)."""
    return {
        (sample.name, sample.labels.get("group")): sample.value
        for family in text_string_to_metric_families(page)
        for sample in family.samples
        if sample.labels.keys() <= {"group"}
    }


async def test_a_scrape_reads_the_current_state_of_every_group():
    """Gauges are read at scrape time. They also cover a full disk, damaged data and a node that is not a member."""
    app = make_app(
        make_node("lock", membership="none"),
        make_node("queue", membership="learner", term=8, role=Role.LEADER, leader="node1"),
        make_node("cache", disk_full=True),
    )
    context = app[CONTEXT]
    async with serving(app) as client:
        await client.get("/metrics")
        context.nodes["lock"] = make_node("lock", term=9, membership="none")
        context.damaged["lock"] = DamagedGroup("lock", Path("/data/lock"), "damaged", "repair it")
        context.space.disk_space = DiskSpace(free_bytes=5, total_bytes=9)

        values = values_of(await (await client.get("/metrics")).text())

    assert (values["raft_term", "lock"], values["raft_term", "queue"], values["raft_role", "queue"]) == (9, 8, 2)
    of_lock = {
        "raft_commit_index": 120,
        "raft_applied_index": 119,
        "raft_elections_total": 4,
        "raft_leader_changes_total": 3,
    }
    assert {name: values[name, "lock"] for name in of_lock} == of_lock
    groups = ("lock", "queue", "cache")
    assert [values["mufakat_membership", group] for group in groups] == [0, 1, 2]
    assert [values["mufakat_group_refused", group] for group in groups] == [1, 0, 0]
    assert [values["mufakat_disk_full", group] for group in groups] == [0, 0, 1]
    assert values["mufakat_disk_free_bytes", None] == 5
