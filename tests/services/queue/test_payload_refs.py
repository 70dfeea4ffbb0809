"""Tests that the queue's state machine works the same with payloads and with their references.

Running the module stores entries and a snapshot of log version 14.
"""

from pathlib import Path
from random import Random

import pytest

from mufakat_server.common.wire import pack, unpack
from mufakat_server.raft.payload_refs import PayloadRef, bytes_of, listed_in_all, ref_of
from mufakat_server.raft.payloads.keeper import StatePayloads
from mufakat_server.services.base.replicated.chunks import records_in
from mufakat_server.services.base.replicated.envelope import encode_command, fingerprint
from mufakat_server.services.base.replicated.key_archive import KEEP_MS
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.indexes import message_table
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.persistence import snapshots
from tests.services.log import Log, replayed

STORED = Path(__file__).with_name("payload_refs.msgpack")


def payload(number, size=512):
    return b'"%0*d"' % (size - 2, number)


def log_of(version):
    log = Log("queue")
    log(RaiseVersion(version))
    return log


def payloads_of(log):
    copied = StatePayloads(log.machine.payloads)
    copied.complete_now()
    return copied


def release(log, is_chosen=lambda: True):
    for key, ref, _ in payloads_of(log).in_memory.values():
        if is_chosen():
            log.machine.payloads.release(key, ref)


def as_refs(result):
    if isinstance(result, dict):
        return {name: as_refs(each) for name, each in result.items()}
    if isinstance(result, list):
        return [*map(as_refs, result)]
    return ref_of(result) if isinstance(result, bytes) else result


def random_command(random, number, last_id):
    queue, message_id = random.choice("ab"), random.randint(max(1, last_id - 30), max(1, last_id))
    new = payload(number, random.choice((20, 511, 512, 513, 2000)))
    return random.choice(
        (
            commands.Enqueue(
                queue, new, random.randrange(2), random.choice((0, 0, 500)), random.choice((0, 0, 9000))
            ),
            commands.Enqueue(queue, new, group="g", headers=b'{"a":1}'),
            commands.EnqueueBatch(((queue, new, 0, 0, 0),) * 9),
            commands.Dequeue(queue, 3, 2000),
            commands.Pop(queue),
            commands.Ack(message_id),
            commands.Nack(message_id),
            commands.Reject(message_id),
            commands.Cancel((message_id,)),
            commands.Redrive(queue),
            commands.Configure("a", dead_letter_queue="b"),
            commands.Delete(queue) if random.random() < 0.1 else commands.Pop(queue),
        )
    )


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_results_snapshots_and_manifests_do_not_depend_on_where_the_payloads_are(seed, monkeypatch):
    monkeypatch.setattr(message_table, "SEGMENT_BITS", 2)
    monkeypatch.setattr(message_table, "SEGMENT_IDS", 4)
    random, in_memory, on_disk, sent = Random(seed), log_of(14), log_of(14), []
    for number in range(300):
        if sent and random.random() < 0.2:
            command, key = random.choice(sent)
        else:
            command = random_command(random, number, in_memory.machine.inner.store.next_id)
            sent.append((command, key := random.choice((None, str(number)))))
        passed_ms = random.choice((1, 100, KEEP_MS // 50))

        expected = in_memory(command, key, passed_ms=passed_ms)

        assert as_refs(on_disk(command, key, passed_ms=passed_ms)) == as_refs(expected)
        release(on_disk, lambda: random.random() < 0.7)
        assert [*on_disk.machine.snapshot()] == [*in_memory.machine.snapshot()]
        store = in_memory.machine.inner.store
        records = records_in(in_memory.machine.snapshot())
        orders = [each[3] for each in records if type(each) is list and each[0] == "order"]
        assert all(each in store.messages for ids in orders for each in ids)
        manifest = payloads_of(on_disk).manifest
        assert manifest == payloads_of(in_memory).manifest
        assert bytes_of(listed_in_all(manifest)) == on_disk.machine.payloads.large_bytes
        if random.random() < 0.1:
            on_disk = on_disk.restored()


def test_a_snapshot_of_an_earlier_log_version_contains_its_payloads():
    log = log_of(13)
    log(commands.Enqueue("q", payload(1)))
    log(commands.Enqueue("q", payload(2)))
    log(commands.Pop("q"), "key")

    twin = log.restored()
    assert twin.machine.payloads is None
    twin(RaiseVersion(14))

    assert (twin(commands.Pop("q"), "key")["item"], twin(commands.Pop("q"))["item"]) == (payload(1), payload(2))


@pytest.mark.parametrize("is_restored", [False, True])
def test_a_snapshot_encodes_only_the_segments_that_have_changed(monkeypatch, is_restored):
    log = log_of(14)
    for _ in range(5):
        log(commands.EnqueueBatch((("q", payload(1), 0, 0, 0),) * 1000))
    release(log)
    list(log.machine.snapshot())
    log = log.restored() if is_restored else log
    log(commands.Pop("q"))
    encoded, pack_large = [], snapshots.pack_large
    monkeypatch.setattr(snapshots, "pack_large", lambda record: encoded.extend(record[1]) or pack_large(record))

    list(log.machine.snapshot())

    assert [row[0] for row in encoded] == [*range(2, message_table.SEGMENT_IDS)]


def test_popped_payloads_are_limited_like_stored_responses():
    log = log_of(14)
    log(SetLimits((("idempotency_bytes_max", 6 << 20), ("idempotency_archive_bytes_max", 0))))
    for number in range(7):
        log(commands.Enqueue("q", payload(number, 1_000_000)))
        log(commands.Pop("q"), str(number))

    assert log(commands.Pop("q"), "0") == {"ok": True, "answer": "not_kept", "replayed": True}
    assert log(commands.Pop("q"), "1")["item"] == payload(1, 1_000_000)
    log.advance(log.machine.next_due_ms() - log.time_ms)
    assert log.machine.payloads.large_bytes == 0


def test_stored_entries_and_their_snapshot_keep_their_meaning():
    entries, chunks, manifest = unpack(STORED.read_bytes())
    log = replayed("queue", entries)
    assert ([*log.machine.snapshot()], payloads_of(log).manifest) == (chunks, manifest)

    twin = log.restored()

    items = [twin(commands.Pop("q"), key)["item"] for key in ("key", None, None)]
    assert items == [ref_of(payload(1)), payload(2, 511), ref_of(payload(3))]
    assert [type(each) for each in items] == [PayloadRef, bytes, PayloadRef]


if __name__ == "__main__":
    sends = (commands.Enqueue("q", each) for each in (payload(1), payload(2, 511), payload(3)))
    stored = [*map(encode_command, (RaiseVersion(14), *sends))]
    pop = commands.Pop("q")
    stored.append(encode_command(pop, idempotency_key="key", fingerprint=fingerprint(pop)))
    replica = replayed("queue", stored)
    STORED.write_bytes(pack([stored, [*replica.machine.snapshot()], payloads_of(replica).manifest]))
