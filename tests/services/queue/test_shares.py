"""Tests that a queue gets only its share of each limit for all messages, and that it can always drain."""

from functools import partial
from itertools import count
from random import Random

import pytest

from mufakat_server.services.base.replicated.limits import SetLimits, text_bytes
from mufakat_server.services.base.replicated.room import AMPLE, Room
from mufakat_server.services.base.replicated.versions import SHARES_SINCE
from mufakat_server.services.queue.replicated.batches.commands import CloseBatch, OpenBatch
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    AckBatch,
    AckThen,
    Configure,
    Dequeue,
    Enqueue,
    EnqueueBatch,
    Nack,
    Redrive,
    Reject,
    rows_of,
)
from mufakat_server.services.queue.replicated.model.jobs import Returned, Tracking
from mufakat_server.services.queue.replicated.model.limits import SHORT_REASON_BYTES
from mufakat_server.services.queue.replicated.schedules.commands import Fire, Schedule
from tests.services.queue.move_tools import begin, go_on
from tests.tiers import seeds

LIMIT = 900_000
#: Each message counts as 1,000 bytes in total, and as 950 in memory.
PAYLOAD = b"x" * 700
ROW = ("q", PAYLOAD, 0, 0, 0)


def fill(queue, name, payload=PAYLOAD):
    """Sends until a message is rejected. Returns the number of accepted messages, and the error."""
    accepted = 0
    while (result := queue(Enqueue(name, payload)))["ok"]:
        accepted += 1
    return accepted, result


def take(queue, name="q"):
    return int(queue(Dequeue(name))["messages"][0]["msg_id"])


@pytest.fixture
def full(queue):
    """The queue `q` has reached its share of the disk limit."""
    queue.machine.limits.set([("disk_bytes_max", LIMIT)])
    queue(Enqueue("q", PAYLOAD, dedup_id="known"))
    fill(queue, "q")
    return queue


@pytest.mark.parametrize(
    ("name", "size", "remedy"),
    [
        ("disk_bytes_max", 1_000, "raise `disk_bytes_max`"),
        ("bytes_max", 1_000, "raise `bytes_max`"),
        ("memory_bytes_max", 950, "raise `memory_bytes_max`"),
        ("disk_room_bytes", 1_000, "more disk space"),
        ("memory_room_bytes", 950, "more memory"),
    ],
)
def test_each_queue_gets_eight_ninths_of_what_the_others_leave(queue, name, size, remedy):
    if "room" in name:
        queue.machine.limits.room = Room(**{name.replace("_room", ""): LIMIT})
    else:
        queue.machine.limits.set([(name, LIMIT)])

    (first, error), (second, _) = fill(queue, "first"), fill(queue, "second")

    assert (first * size, second * size) == pytest.approx((LIMIT * 8 / 9, LIMIT * 8 / 81), abs=LIMIT / 150)
    assert (error["share_of"], remedy in error["detail"]) == (name, True)
    assert queue(Enqueue("third", PAYLOAD))["ok"]


def test_older_log_version_has_no_shares(queue):
    queue.version = SHARES_SINCE - 1
    queue.machine.limits.set([("disk_bytes_max", LIMIT)])
    queue.machine.limits.room = Room(AMPLE, 1_000)

    assert fill(queue, "q")[0] == LIMIT // 1_000


@pytest.mark.parametrize("dead_letter_queue", ["", "failed"])
def test_dead_letters_count_towards_the_share(full, dead_letter_queue):
    full(Configure("q", dead_letter_queue=dead_letter_queue))
    for _ in range(300):
        full(Reject(take(full)))

    assert "in dead letters" in full.restored()(Enqueue("q", PAYLOAD))["detail"]


def test_share_refuses_each_kind_of_new_message(full):
    full(Enqueue("other", PAYLOAD))
    full(Schedule("s", *ROW, "", "", 1_000, "last", 0, 1))
    full(Fire((("s", full.features.schedules.get("s").revision, (1,), 0, 1, 2),), 9))
    commands = (
        Enqueue("q", b"1", group="g"),
        EnqueueBatch((("other", *ROW[1:]), ROW)),
        AckThen(take(full), None, (ROW, ROW)),
        AckThen(take(full, "other"), None, (ROW,)),
    )

    assert [full(each).get("share_of") for each in commands] == ["disk_bytes_max"] * 4
    assert full.features.schedules.get("s").outcome == "refused"
    full(Enqueue("other", PAYLOAD))
    assert go_on(full, begin(full, "other", "q")) == ("failed", 0, "queue_full")


def test_queue_above_its_share_can_drain(full):
    fill(full, "other")

    assert full(Enqueue("q", PAYLOAD, dedup_id="known"))["duplicate"]
    assert full(AckThen(take(full), None, (ROW,)))["ok"]
    assert full(Nack(take(full), reason="x" * 1_000))["ok"] and full(Reject(take(full)))["ok"]
    assert full(Redrive("q"))["moved"] == 1
    full(Configure("q", dead_letter_queue="failed"))
    full(Reject(take(full)))
    assert go_on(full, begin(full, "failed")) == ("completed", 1, None)


@seeds(2, nightly=30)
def test_failures_leave_a_seventeenth_of_the_memory(queue, seed):
    """The backlog has its whole share. Then each message fails, with a reason of any size."""
    random, reasons = Random(seed), {}
    queue.machine.limits.set([("memory_bytes_max", LIMIT)])
    queue(Configure("q", dead_letter_queue=random.choice(("", "failed")), max_deliveries=2))
    fill(queue, "q", b"1")

    while messages := queue(Dequeue("q", consumer="c" * 200, node="n", wall_ms=5))["messages"]:
        id = int(messages[0]["msg_id"])
        reasons[id] = random.choice("xé") * random.choice((5, 48, 49, 1_000))
        assert queue(random.choice((Nack, Reject))(id, reason=reasons[id]))["ok"]

    kept = {id: each.details.failure.reason for id, each in queue.machine.store.messages.items()}
    short = [id for id in kept if kept[id] != reasons[id]]
    assert LIMIT * 15 / 16 < queue.machine.used()["memory_bytes_max"] <= LIMIT * 16 / 17
    assert 0 < len(short) < len(kept)
    for id in short:
        assert text_bytes(kept[id]) == SHORT_REASON_BYTES and reasons[id].startswith(kept[id].removesuffix("..."))


@pytest.mark.parametrize("limit", ["disk_bytes_max", "memory_bytes_max"])
@pytest.mark.parametrize("end", [partial(Nack, delay_ms=60_000, hold="group"), partial(Reject, reason="x" * 48)])
def test_holds_and_failures_of_a_backlog_add_nothing_to_its_usage(queue, limit, end):
    queue.machine.limits.set([(limit, LIMIT // 10)])
    queue(Configure("q", dead_letter_queue="f" * 200))
    for number in count():
        if not queue(EnqueueBatch(*rows_of([Enqueue("q", b"1", group=f"{number}{each}") for each in "ab"])))["ok"]:
            break
    admitted = queue.machine.used()[limit]

    while messages := queue(Dequeue("q", consumer="c" * 200, node="n"))["messages"]:
        assert queue(end(int(messages[0]["msg_id"])))["ok"]

    assert [each.machine.used()[limit] for each in (queue, queue.restored())] == [admitted] * 2


def test_deduplication_ids_count_towards_the_share_of_a_small_node(queue):
    queue.machine.limits.room = Room(LIMIT // 30, AMPLE)
    for number in range(2_000):
        if not (result := queue(Enqueue("q", b"1", dedup_id=str(number))))["ok"]:
            break
        queue(Ack(take(queue)))

    assert (result["share_of"], "`dedup_window`" in result["detail"]) == ("memory_room_bytes", True)
    assert queue(Enqueue("other", b"1"))["ok"]


def test_new_queues_leave_half_of_the_reserve_to_existing_ones(queue):
    queue.machine.limits.set([("disk_bytes_max", LIMIT)])
    queue(Configure("existing"))
    names, payload = map(str, count()), b"x" * 100_000
    while queue(Enqueue(next(names), payload))["ok"]:
        pass

    assert queue(Enqueue("existing", payload))["ok"]


async def test_error_names_the_limit_and_the_largest_queue(served):
    served.node.log.apply(SetLimits((("disk_bytes_max", 9_000),)))
    for _ in range(9):
        status, answer = await served.post("push", {"queue": "q", "payload": "x" * 750})

    assert (status, answer["reason"], answer["limit"], "share_of" in answer) == (
        429,
        "quota",
        "disk_bytes_max",
        False,
    )
    assert "its share of `disk_bytes_max` is 8000 bytes" in answer["detail"]


@pytest.mark.parametrize("limit", ["disk_bytes_max", "memory_bytes_max"])
def test_records_of_a_full_queue_stay_within_its_share(queue, limit):
    queue.machine.limits.set(((limit, 1 << 20),))
    queue(Configure("q", keep_ms=60_000))
    accepted, _ = fill(queue, "q", b"1")

    for _ in range(accepted):
        queue(Ack(take(queue)))

    assert 0.88 < queue.machine.used()[limit] / (1 << 20) < 0.9
    assert "`keep`" in queue(Enqueue("q", b"1"))["detail"]


def test_texts_for_missing_results_respect_max_bytes(queue):
    queue(Configure("q", max_bytes=100_000))
    queue(EnqueueBatch((ROW,) * 50, tracking=(Tracking(60_000),) * 50))
    ids = [take(queue) for _ in range(50)]

    queue(AckBatch(tuple((each, None) for each in ids), (Returned(b"", "😀" * 1_000),) * 50))

    store = queue.machine.store
    first, *_, last = [store.messages[each].job.no_result for each in ids]
    assert (len(first), last[0], last[-3:]) == (1_000, "😀", "...")
    assert store.queues["q"].bytes <= 100_000 + 50 * SHORT_REASON_BYTES


def test_ended_batches_leave_half_of_a_small_node_to_the_queues(queue):
    queue.machine.limits.room = Room(LIMIT, AMPLE)
    for number in range(1_000):
        if not (result := queue(OpenBatch(str(number))))["ok"]:
            break
        queue(CloseBatch(str(number)))

    assert "`memory_room_bytes`" in result["detail"]
    assert fill(queue, "q")[0] > 400
