"""Tests the snapshots of log version 14, which store lines in columns. Running the module stores a snapshot."""

from pathlib import Path
from random import Random

import pytest

from mufakat_server.common.structures import merge_sort
from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.chunks import PART_BYTES, records_in
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import COLUMNS_SINCE, RaiseVersion
from mufakat_server.services.cache.databases import escaped
from mufakat_server.services.cache.replicated.commands import (
    KEEP_VALUE,
    ConditionalWrite,
    Fill,
    Invalidate,
    Put,
    PutMany,
)
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.cache.replicated.tables import checksum_order, chunked_dict
from tests.services.cache import tools
from tests.services.cache.tools import NODES, observable
from tests.services.log import Log

STORED = Path(__file__).with_name("log_version_14.msgpack")
WALL_MS = 1_900_000_000_000
COMMANDS = (
    RaiseVersion(14),
    # These lines need two rows, because each counts at least 350 bytes.
    PutMany(tuple((f"{number}", b"1", None, None) for number in range(240)), "n1"),
    Put("tagged", b"2", "n2", ttl_ms=60_000, tags=("a", "b")),
    ConditionalWrite(
        (), (("dated", b"3", 90_000, (), False), ("lock", b"4", 5_000, (), True), ("ключ", b"5", None, (), False)),
        "n1", wall_ms=WALL_MS,
    ),
    ConditionalWrite((), (("nx", b"6", None, (), False),), "n1", wall_ms=WALL_MS, claimed=("nx",)),
    ConditionalWrite(
        (), (("list", KEEP_VALUE, None, (), False),), "n1", edits=(("list", "list", None, [(0, 0, [b""], [b"job"])]),)
    ),
    Fill("7", "n2"),
)  # fmt: skip


def replayed(entries):
    log = Log("cache")
    for entry in entries:
        log.apply(entry, 1)
    return log


def tables_of(log):
    return [record[0] for record in records_in(log.machine.snapshot()) if isinstance(record, list)]


def test_stored_entries_and_snapshot_give_the_same_state():
    entries, chunks = unpack(STORED.read_bytes())
    original, restored = replayed(entries), Log("cache")

    restored.machine.restore(chunks)

    assert list(original.machine.snapshot()) == chunks
    assert observable(restored.machine.inner) == observable(original.machine.inner)
    assert [table for table in tables_of(original) if table in ("line", "lines")] == ["lines"] * 5


def test_no_columns_are_written_while_a_rollback_is_possible():
    log = replayed(map(encode_command, (RaiseVersion(13), *COMMANDS[1:])))

    assert {"line", "lines"} & set(tables_of(log)) == {"line"}


def test_a_row_with_a_value_that_is_split_is_restored():
    log = replayed(map(encode_command, (*COMMANDS, Put("large", bytes(2 * PART_BYTES), "n1"))))

    assert observable(log.restored().machine.inner) == observable(log.machine.inner)


def draw(chance):
    keys = [chance.choice((f"{n}", f"é{n}", escaped(3, b"%d" % n))) for n in chance.sample(range(150), 5)]
    node, ttl_ms = chance.choice(NODES), chance.choice((None, 300, 100_000))
    tags = chance.choice(((), (), ("a",), ("a", "b")))
    changes = tuple((key, b"22", ttl_ms, (), chance.random() < 0.05) for key in keys)
    commands = (
        PutMany(tuple((key, b"1", ttl_ms, None, tags) for key in keys), node),
        ConditionalWrite((), changes, node, wall_ms=WALL_MS),
        Fill(keys[0], node),
        Invalidate(("b",)),
    )
    return chance.choices(commands, (10, 10, 10, 1))[0]


@pytest.mark.long
@pytest.mark.parametrize("version", [COLUMNS_SINCE - 1, COLUMNS_SINCE])
def test_indexes_of_many_pieces_behave_the_same_after_a_restore(monkeypatch, version):
    monkeypatch.setattr(chunked_dict, "CHUNK_MAX", 4)
    monkeypatch.setattr(merge_sort, "RUN_MAX", 8)
    monkeypatch.setattr(merge_sort, "SAMPLE_STEP", 2)
    monkeypatch.setattr(checksum_order, "BUCKET_BITS", 29)
    chance, log = Random(version), tools.Log(CacheMachine(lines_max=250))

    for _ in range(6):
        twin = tools.Log(tools.copy(log.machine, version, lines_max=250))
        twin.index, twin.time_ms = log.index, log.time_ms
        scanned = list(twin.machine.store.by_checksum.starting_at(0))
        assert scanned == checksum_order.in_order(log.machine.store.keys, 0)
        for _ in range(100):
            command = draw(chance)
            assert twin.apply(command, 5) == log.apply(command, 5)
            assert [(each.key, each.cause) for each in twin.transitions] == [
                (each.key, each.cause) for each in log.transitions
            ]
        assert observable(twin.machine) == observable(log.machine)

    assert log.machine.store.evicted and log.machine.store.expired


if __name__ == "__main__":
    encoded = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([encoded, list(replayed(encoded).machine.snapshot())]))
