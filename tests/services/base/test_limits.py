"""Tests replicated limits and `/admin/limits`. The logs in tests/released/data/logs also set and reset limits."""

import random
from collections.abc import AsyncIterator
from typing import Any

import pytest

from mufakat_server.common.wire import pack
from mufakat_server.services.base.replicated.limits import SetLimits, text_bytes
from mufakat_server.services.base.replicated.machine import UnknownCommand
from mufakat_server.services.operations import limits as limit_routes
from mufakat_server.services.operations.catalogue import SERVICES
from tests.services.log import Log
from tests.services.queue.random_commands import note_deliveries, random_command
from tests.services.queue.server import Queues, queues


def snapshot_of(log: Log) -> list[bytes]:
    return list(log.machine.snapshot())


def set_to(**limits: int | None) -> SetLimits:
    return SetLimits(tuple(limits.items()))


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(2, 6))])
def test_a_restored_replica_behaves_the_same_under_random_limit_changes(seed):
    """Sets valid limits at random log positions, far above and far below the usage. No command may raise, both
    replicas must return the same results, and a new limit may remove only dead letters."""
    rng = random.Random(seed)
    replica, twin = Log("queue"), Log("queue")
    delivered: list[tuple[int, str]] = []
    refused = 0
    for _ in range(600):
        command: Any = random_command(rng, delivered, replica.machine.inner.store.next_id)
        if rng.random() < 0.1:
            limit = rng.choice(list(replica.machine.limits.declared.values()))
            small = {"bytes_max": rng.randint(0, 20_000), "dead_bytes_max": rng.randint(0, 2_000)}
            number = small.get(limit.name, rng.choice((limit.least, 2, limit.default)))
            command = set_to(**{limit.name: rng.choice((number, number, None))})
        passed_ms = rng.choice((0, 0, 1, 700))
        live = replica.machine.used()["bytes_max"] - replica.machine.used()["dead_bytes_max"]
        is_anything_due = passed_ms or (replica.machine.next_due_ms() or replica.time_ms + 1) <= replica.time_ms
        answer = replica(command, passed_ms=passed_ms)

        assert twin(command, passed_ms=passed_ms) == answer
        note_deliveries(answer, delivered)
        refused += answer.get("reason") == "quota"
        if isinstance(command, SetLimits) and not is_anything_due:
            assert replica.machine.used()["bytes_max"] - replica.machine.used()["dead_bytes_max"] == live
        if rng.random() < 0.1:
            twin = replica.restored()
        assert replica.machine.used() == twin.machine.used()
    assert refused > 5
    assert snapshot_of(replica) == snapshot_of(twin)


@pytest.mark.parametrize("group", SERVICES)
def test_a_retried_change_returns_the_stored_response_and_is_not_reapplied(group):
    """The retry must not pass `SetLimits` to the service's state machine, which does not know this command."""
    replica = Log(group)
    name = next(iter(replica.machine.limits.declared))
    first = replica(set_to(**{name: 7}), "key")
    replica(set_to(**{name: 8}))

    again = replica(set_to(**{name: 7}), "key")

    assert again["limits"] == first["limits"]
    assert replica.machine.limits.in_force[name] == 8


def test_an_unknown_limit_is_an_error_in_the_log_and_in_a_snapshot():
    """A replica that ignored a limit from a later release would diverge from the other replicas."""
    replica = Log("queue")
    chunks = [pack([pack([["of_a_later_version_max", 3]]), pack(0)])]

    with pytest.raises(UnknownCommand):
        replica(set_to(queues_max=1, of_a_later_version_max=3))
    with pytest.raises(ValueError, match="of_a_later_version_max"):
        replica.machine.restore(chunks)

    assert replica.machine.limits.in_force["queues_max"] == 10_000


def test_the_defaults_are_frozen():
    """Do not update this test to match a new default. The log does not record the defaults, so replicas of two
    releases with different defaults would diverge."""
    declared = {group: Log(group).machine.limits.declared.values() for group in SERVICES}
    defaults = {group: {limit.name: limit.default for limit in limits} for group, limits in declared.items()}

    kept = {
        group: {name: limits.pop(name) for name in list(limits) if name.startswith("idempotency_")}
        for group, limits in defaults.items()
    }
    assert defaults == {
        "lock": {
            "holds_max": 1_000_000,
            "holders_per_key_max": 10_000,
            "waiters_per_key_max": 10_000,
            "waiters_max": 100_000,
            "listeners_max": 16,
            "bytes_max": 512 << 20,
        },
        "queue": {
            "queues_max": 10_000,
            "disk_bytes_max": 2 << 30,
            "memory_bytes_max": 1 << 30,
            "bytes_max": 1 << 30,
            "dead_bytes_max": 128 << 20,
            "in_flight_per_queue_max": 100_000,
            "dedup_bytes_max": 384 << 20,
            "dedup_bytes_per_queue_max": 128 << 20,
            "batch_bytes_max": 512 << 20,
        },
        "cache": {"lines_max": 1_000_000, "bytes_max": 256 << 20, "fill_leases_max": 100_000},
    }
    assert kept == {
        group: {
            "idempotency_keys_max": 100_000,
            "idempotency_bytes_max": 64 << 20,
            "idempotency_archive_bytes_max": 512 << 20,
        }
        for group in SERVICES
    }


@pytest.mark.parametrize(("text", "size"), [("", 0), ("abc", 3), ("é", 4), ("abc\U0001f600", 16)])
def test_text_is_counted_by_its_worst_case_size_in_memory(text, size):
    """With one character outside the Basic Multilingual Plane, Python uses four bytes for every character."""
    assert text_bytes(text) == size


# HTTP


@pytest.fixture
async def served() -> AsyncIterator[Queues]:
    async with queues(groups=("queue",)) as served:
        limit_routes.watch_limits(served.host)
        yield served


async def asked(served: Queues, body: dict) -> tuple[int, dict]:
    async with served.client.post("/admin/limits", json=body) as response:
        return response.status, await response.json()


async def test_limits_can_be_set_and_read_with_their_usage(served):
    """`group` is optional if the node hosts only one group."""
    await served.ok("enq", {"value": 1})
    status, answer = await asked(served, {"limits": {"bytes_max": 2 << 20, "queues_max": None}})
    async with served.client.get("/admin/limits") as response:
        shown = (await response.json())["groups"]["queue"]

    assert (status, answer["limits"]) == (200, {"bytes_max": 2 << 20, "queues_max": 10_000})
    assert {name: shown["bytes_max"][name] for name in ("value", "default", "least", "used")} == {
        "value": 2 << 20,
        "default": 2 << 30,
        "least": 1 << 20,
        "used": 300 + len('{"key":null,"value":1}'),
    }
    assert shown["in_flight_per_queue_max"]["used"] == 0
    sample, labels = served.host.metrics.registry.get_sample_value, {"group": "queue", "limit": "queues_max"}
    assert sample("mufakat_limit", labels) == 10_000
    assert sample("mufakat_limit_used", labels) == 1


@pytest.mark.parametrize(
    ("body", "named"),
    [
        ({"limits": {"bytes_max": 1}}, "bytes_max"),
        ({"limits": {"bytes_maximum": 1 << 30}}, "bytes_maximum"),
        ({"limits": {"queues_max": "7"}}, "limits"),
        ({"limits": {"moves_max": 1}}, "cannot be set"),
        ({"limits": {}}, "limits"),
        ({"limits": {"queues_max": 7}, "group": "lock"}, "group"),
    ],
)
async def test_an_invalid_change_is_rejected_with_the_field_name(served, body, named):
    status, answer = await asked(served, body)

    assert (status, answer["reason"]) == (400, "bad_request")
    assert named in answer["detail"]
    assert served.node.proposed == 0


async def test_an_error_response_has_no_fields_of_the_success_response(served):
    """A client would read `group` as a detail of the error."""
    key = {"Idempotency-Key": "one"}
    for number in (7, 8):
        body = {"limits": {"queues_max": number}}
        async with served.client.post("/admin/limits", json=body, headers=key) as response:
            status, answer = response.status, await response.json()

    assert (status, answer.keys()) == (422, {"ok", "reason", "detail"})


async def test_a_limit_of_a_later_log_version_is_not_shown_and_cannot_be_set(served):
    """An older member would stop at the entry."""
    served.host.nodes["queue"].machine.version = 8

    status, answer = await asked(served, {"limits": {"dedup_bytes_max": None}})

    assert (status, answer["reason"]) == (503, "not_ready")
    async with served.client.get("/admin/limits") as response:
        assert "dedup_bytes_max" not in (await response.json())["groups"]["queue"]
