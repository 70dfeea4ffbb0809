"""Tests the disk limit, the memory limit, and the reserve for nearly empty queues."""

import pytest

from mufakat_server.common.settings.tokens import parse_tokens
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import KNOWN, SHARES_SINCE, RaiseVersion
from mufakat_server.services.queue.local import largest_queues
from mufakat_server.services.queue.replicated.model.commands import AckThen, Configure, Dequeue, Enqueue, EnqueueBatch
from mufakat_server.services.queue.replicated.schedules.commands import Fire, Schedule
from tests.services.log import Log
from tests.services.queue.server import queues

MIB, GIB = 1 << 20, 1 << 30
#: All messages share one payload, so a large backlog needs little memory. Each counts as exactly 1 MiB.
LARGE = b"x" * (MIB - 300)
SMALL = b"x" * 500


def fill(queue, name, payload=LARGE):
    """Sends until a message is rejected. Returns the number of accepted messages, and the text of the error."""
    count = 0
    while (result := queue(Enqueue(name, payload)))["ok"]:
        count += 1
    return count, result["detail"]


@pytest.mark.parametrize(
    ("version", "limits", "max_bytes", "count", "named"),
    [
        (13, {}, None, 1024, "bytes_max"),
        (13, {"bytes_max": 3 * GIB}, None, 1024, "max_bytes"),
        (14, {}, None, 2048, "disk_bytes_max"),
        (14, {}, GIB, 1024, "max_bytes"),
        pytest.param(14, {"disk_bytes_max": 6 * GIB}, None, 6144, "disk_bytes_max", marks=pytest.mark.long),
        (14, {"bytes_max": 3 * GIB}, None, 3072, "bytes_max"),
        (14, {"bytes_max": 5 * MIB, "disk_bytes_max": GIB}, None, 5, "bytes_max"),
        (14, {"bytes_max": GIB, "disk_bytes_max": 5 * MIB}, None, 5, "disk_bytes_max"),
        (14, {"memory_bytes_max": 3_000}, None, 10, "memory_bytes_max"),
    ],
)
def test_lone_queue_fills_the_lowest_limit(queue, version, limits, max_bytes, count, named):
    queue.version = version
    queue.machine.limits.set(limits.items())
    queue(Configure("q", max_bytes=max_bytes))

    accepted, detail = fill(queue, "q")

    assert (accepted, f"raise `{named}`" in detail) == (count, True)


@pytest.mark.long
def test_raised_bytes_max_also_raises_the_memory_limit(queue):
    queue.machine.limits.set([("bytes_max", 3 * GIB)])

    sent = [queue(Enqueue("q", b"1", headers=LARGE))["ok"] for _ in range(2_500)]

    assert all(sent) and queue.machine.used()["memory_bytes_max"] > 2 * GIB


def by_enqueue(queue, payload):
    queue(Enqueue("other", payload))


def by_batch(queue, payload):
    queue(EnqueueBatch((("other", payload, 0, 0, 0),)))


def by_batch_with_headers(queue, payload):
    queue(EnqueueBatch((("other", payload, 0, 0, 0),), (("", "", False, b"{}"),)))


def by_ack(queue, payload):
    (done,) = queue(Dequeue("full"))["messages"]
    queue(AckThen(int(done["msg_id"]), None, (("other", payload, 0, 0, 0), ("other", payload, 0, 0, 0))))


def by_schedule(queue, payload):
    queue(Schedule("s", "other", payload, 0, 0, 0, "", "", 1_000, "last", 0, 1))
    queue(Fire((("s", queue.features.schedules.get("s").revision, (1,), 0, 1, 2),), 9))


@pytest.mark.parametrize("send", [by_enqueue, by_batch, by_batch_with_headers, by_ack, by_schedule])
@pytest.mark.parametrize(
    ("version", "limit"), [(13, "bytes_max"), (14, "bytes_max"), (14, "disk_bytes_max"), (14, "memory_bytes_max")]
)
def test_empty_queue_accepts_messages_while_another_is_full(queue, send, version, limit):
    queue.version = version
    queue.machine.limits.set([(limit, 8_000)])
    fill(queue, "full", SMALL)
    twin = queue.restored()
    twin.machine.limits.set([(limit, 8_000)])

    send(queue, SMALL)
    send(twin, SMALL)

    assert ("other" in queue.machine.store.queues) == (version == 14)
    assert queue.state() == twin.state()


def test_reserve_is_bounded_per_queue_and_in_total(queue):
    queue.version = SHARES_SINCE - 1
    fill(queue, "full")
    queue.raise_to(KNOWN)
    for number in range(31):
        queue(Configure(f"q{number}"))

    assert queue(Enqueue("largest message", b"x" * (4 * MIB - 300)))["ok"]
    counts = [fill(queue, f"q{number}")[0] for number in range(31)]

    assert counts == [2] * 30 + [0]
    assert queue.machine.store.bytes == 2 * GIB + 64 * MIB


def test_batch_cannot_use_the_reserve_for_the_full_queue(queue):
    fill(queue, "full")

    result = queue(EnqueueBatch((("other", b"1", 0, 0, 0), ("full", b"1", 0, 0, 0))))

    assert result["reason"] == "quota"


def test_job_of_the_full_queue_sends_its_follow_up_while_the_reserve_is_in_use(queue):
    fill(queue, "full")
    fill(queue, "other")
    (done,) = queue(Dequeue("full"))["messages"]

    assert queue(AckThen(int(done["msg_id"]), None, (("full", LARGE, 0, 0, 0),)))["ok"]


@pytest.mark.parametrize(
    ("version", "limits", "shown"),
    [
        (13, {}, {"bytes_max": (GIB, GIB, None)}),
        (14, {}, {"bytes_max": (2 * GIB, 2 * GIB, "disk_bytes_max"), "disk_bytes_max": (2 * GIB, 2 * GIB, None)}),
        (14, {"disk_bytes_max": 7}, {"bytes_max": (7, 7, "disk_bytes_max"), "disk_bytes_max": (7, 2 * GIB, None)}),
        (14, {"bytes_max": 7}, {"bytes_max": (7, 2 * GIB, None), "disk_bytes_max": (7, 7, "bytes_max")}),
    ],
)
def test_described_limits_are_those_that_apply(version, limits, shown):
    log = Log("queue")
    log(RaiseVersion(version))
    log(SetLimits(tuple(limits.items())))

    described = log.restored().machine.limits.described({}, version)

    assert shown == {
        name: (each["value"], each["default"], each["follows"])
        for name, each in described.items()
        if name in ("bytes_max", "disk_bytes_max")
    }


async def test_unset_max_bytes_is_reported_as_the_disk_limit(served):
    await served.ok("config", {"queue": "set", "max_bytes": GIB})
    await served.ok("config", {"queue": "unset"})
    served.node.log.apply(SetLimits((("disk_bytes_max", 6 * GIB),)))

    (_, listed), (_, stats) = await served.get("list"), await served.get("stats", queue="unset")

    assert [each["settings"]["max_bytes"] for each in (*listed["queues"], stats)] == [GIB, 6 * GIB, 6 * GIB]


async def test_error_names_the_largest_queue_only_to_tokens_that_may_see_it(monkeypatch):
    searches = []
    search = largest_queues.largest_queue
    monkeypatch.setattr(largest_queues, "largest_queue", lambda *given: searches.append(1) or search(*given))
    monkeypatch.setattr(largest_queues, "LARGEST_VALID_MS", 1 << 40)
    tokens = parse_tokens(f"client:{'a' * 32},client name=team prefix=team- token={'t' * 32}")
    async with queues(auth_tokens=tokens) as served:
        served.upgrade().node.log.apply(SetLimits((("disk_bytes_max", 3_000),)))
        for name, size in (("team-mail", 500), ("secret", 1_800)):
            served.node.log.apply(Enqueue(name, b"1" * size))

        body = {"queue": "team-mail", "payload": 1}
        (status, to_all), (_, to_team) = [
            await served.post("push", body, headers={"Authorization": f"Bearer {letter * 32}"}) for letter in "at"
        ]

    assert (status, to_all["limit"], len(searches)) == (429, "disk_bytes_max", 1)
    assert to_all["detail"].endswith("the largest queue is `secret`")
    assert to_team["reason"] == "quota" and "secret" not in str(to_team)
