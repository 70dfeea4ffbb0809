"""Tests that a replica restored from a snapshot has the same hash as the original and behaves the same afterwards.

These tests cover the whole `ReplicatedMachine`, including idempotency keys of requests that are still waiting
(known bug 46). The random tests of each service cover the service's own state in more depth.
"""

import os
import subprocess
import sys

import pytest

from mufakat_server.services.base.replicated import chunks as chunking
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.queue.replicated.model.commands import Enqueue
from tests.services.sample_states import SAMPLE_COMMANDS, digest, live, restored


@pytest.mark.parametrize("group", SAMPLE_COMMANDS)
def test_a_restored_replica_equals_the_original_and_behaves_the_same(group):
    """The snapshot is read after further commands were applied, but it must show the state at its creation."""
    before, after = SAMPLE_COMMANDS[group]
    original = SERVICES[group].replicated()
    live(original, before, first_index=1)
    wanted, due_ms = digest(original), original.next_due_ms()

    chunks = original.snapshot()
    told = live(original, after, first_index=100)
    copy = restored(group, chunks)

    assert (digest(copy), copy.next_due_ms()) == (wanted, due_ms)
    assert len(copy.idempotency) > 0
    assert live(copy, after, first_index=100) == told
    assert digest(copy) == digest(original) != wanted


def test_chunks_are_split_by_size(monkeypatch):
    """Each queue record holds hundreds of messages, so a single chunk would be too large to pack."""
    monkeypatch.setattr(chunking, "CHUNK_BYTES", 4_096)
    machine = SERVICES["queue"].replicated()
    live(machine, [(1_000, Enqueue("q", b'"%s"' % (b"x" * 1_000)), None) for _ in range(2_000)], first_index=1)

    sizes = [len(chunk) for chunk in machine.snapshot()]

    assert len(sizes) > 5
    assert max(sizes) < 4_096 + 300_000


@pytest.mark.parametrize(
    ("group", "command", "number"), [("lock", Acquire("new", "me"), "token"), ("queue", Enqueue("q", b"1"), "msg_id")]
)
def test_numbers_issued_after_a_backup_are_not_reused_after_a_restore(group, command, number):
    """Clients may still hold fencing tokens, message ids and receipts from before the restore."""
    machine = SERVICES[group].replicated()
    live(machine, SAMPLE_COMMANDS[group][0], first_index=1)
    backup = list(machine.snapshot())
    [(after_backup, _)] = live(machine, [(2_000, command, None)], first_index=100)

    anew = restored(group, backup)
    anew.inner.skip_numbers(1_000)
    [(after_restore, _)] = live(restored(group, anew.snapshot()), [(2_000, command, None)], first_index=100)

    assert int(after_restore[number]) == int(after_backup[number]) + 1_000


@pytest.mark.long
def test_results_do_not_depend_on_the_hash_seed():
    """Each replica process has its own hash seed, so no result may depend on the iteration order of a set."""
    program = "\n".join(
        f"from tests.services.{group}.test_machine_random import digest; print(digest(7))" for group in SERVICES
    )

    one, other = (
        subprocess.check_output([sys.executable, "-c", program], env={**os.environ, "PYTHONHASHSEED": hash_seed})
        for hash_seed in ("0", "4242")
    )

    assert one == other


@pytest.mark.parametrize("size", [*range(chunking.PART_BYTES - 7, chunking.PART_BYTES - 4), 9 << 20])
def test_a_record_of_any_size_is_split_into_small_chunks(size):
    records = [["before"], [os.urandom(size)], [os.urandom(size)], ["after"]]

    chunks = list(chunking.chunks_of([0], records))

    assert [0, *records] == list(chunking.records_in(chunks))
    assert max(map(len, chunks)) < chunking.PART_BYTES + chunking.CHUNK_BYTES


def test_a_record_without_its_last_part_is_an_error():
    *begun, _ = chunking.chunks_of([], [[bytes(1 << 20)]])

    with pytest.raises(ValueError, match="middle of a record"):
        list(chunking.records_in(begun))
