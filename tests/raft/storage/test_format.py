"""Tests that the storage writes the same bytes as earlier releases. tests/released/data covers reading."""

import shutil
from contextlib import closing
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from random import Random

import pytest

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import EntryKind, HardState
from mufakat_server.raft.payload_refs import Payload, listed_in_all, page_of, ref_of
from mufakat_server.raft.storage import open_storage
from mufakat_server.raft.storage.backup import (
    BackupEncoder,
    BackupHead,
    backup_chunks,
    backup_payloads,
    verify_backup,
)
from tests.raft.storage.builders import (
    SEGMENT_BYTES,
    entry,
    indexes,
    meta,
    recover,
    segments,
    take_snapshot,
    write_of,
)

CHUNKS = (b"first chunk", b"", b"second chunk " * 20)
DIGESTS = {
    "": "564bcbe19373ea70018d1cb5733e939d35a7e4c80fa25ee032c5148458b0eeb6",
    "g0006449c1d2e3f-9c0d1e77a1b2": "6d178672681e2a59885b8c122aba5b676fe9097fc5e9b8c43b9e9d445f5fd780",
}
#: A data directory and a backup that `write_format_3` has written. Never write them again.
FORMAT_3 = Path(__file__).parent / "format3"
PAYLOADS = [Payload(key, ref_of(data), data) for key in (1, 2, 2_000) for data in [b"<%04d>" % key * 100]]
MANIFEST = [page_of([each[:2] for each in part]) for part in (PAYLOADS[:2], PAYLOADS[2:])]


@pytest.mark.parametrize("group_id", DIGESTS, ids=["format 1", "format 2"])
def test_every_kind_of_record_and_file_has_a_stable_format(group_id: str, tmp_path: Path) -> None:
    """A format change needs a new version number, and data of its release in tests/released/data."""
    members = replace(meta(0).configuration, group_id=group_id)
    places = [replace(meta(index), configuration=members) for index in (4, 9, 20)]
    storage, _ = open_storage(tmp_path, segment_bytes=SEGMENT_BYTES, random=Random(1))
    storage.write([Persist(HardState(1, "node1"), (entry(1, kind=EntryKind.NOOP, data=b""),))])
    storage.write([write_of(2, 8, size=700)])
    take_snapshot(storage, places[0], *CHUNKS)
    storage.write([write_of(9, 14, size=700)])
    take_snapshot(storage, places[1], *CHUNKS)
    storage.compact(8)
    storage.write([write_of(13, 13, term=2, hard_state=HardState(3, "node2"))])
    storage.write([Persist(None, (entry(14, 3, b"node1,node2", EntryKind.CONFIGURATION),))])
    storage.seal()
    files = [path.read_bytes() for path in sorted(tmp_path.iterdir())]
    storage.save_snapshot(places[2], [])
    storage.write([Persist(None, (entry(21, 3, b"", EntryKind.ADVANCE),), places[2])])
    storage.close()
    files += [path.read_bytes() for path in sorted(tmp_path.iterdir())]
    encoder = BackupEncoder(BackupHead(1_700_000_000_000, "lock", "node1", "0.1.0", "c-7f3a"), places[0])
    files += [encoder.begin(), encoder.chunk(b"state"), encoder.end()]

    assert sha256(repr(files).encode()).hexdigest() == DIGESTS[group_id]
    assert segments(tmp_path)[-1].read_bytes()[8] == (2 if group_id else 1)
    recovered = recover(tmp_path)
    assert (recovered.snapshot, indexes(recovered)) == (places[2], [21])


def write_format_3(folder: Path) -> None:
    storage, _ = open_storage(folder / "queue", segment_bytes=SEGMENT_BYTES, random=Random(1))
    with closing(storage):
        storage.write([write_of(1, 5, hard_state=HardState(1, "node1"))])
        storage.payloads.add(PAYLOADS[:1])
        storage.payloads.add(PAYLOADS[1:])
        storage.save_snapshot(meta(4), CHUNKS, MANIFEST)
        storage.mark_snapshot(meta(4))
    (folder / "queue" / "LOCK").unlink()
    encoder = BackupEncoder(BackupHead(1_700_000_000_000, "queue", "node1", "0.1.0", "c-7f3a"), meta(4), MANIFEST)
    state = [encoder.begin(), *encoder.pages(), *map(encoder.chunk, CHUNKS)]
    rest = [encoder.payloads(PAYLOADS[:1]), encoder.payloads(PAYLOADS[1:]), encoder.end()]
    (folder / "queue.backup").write_bytes(b"".join(state + rest))


def test_files_with_payloads_have_a_stable_format(tmp_path: Path) -> None:
    def contents(folder: Path) -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in folder.rglob("*") if path.is_file()}

    write_format_3(tmp_path)

    assert contents(tmp_path) == contents(FORMAT_3)
    assert {data[8] for name, data in contents(tmp_path).items() if not name.endswith(".wal")} == {3}


def test_a_stored_directory_and_backup_of_format_3_are_read(tmp_path: Path) -> None:
    storage, recovered = open_storage(shutil.copytree(FORMAT_3 / "queue", tmp_path / "queue"))
    with closing(storage):
        found = storage.payloads.read([*listed_in_all(recovered.manifest())])
    backup = verify_backup(FORMAT_3 / "queue.backup")

    assert (recovered.snapshot, tuple(recovered.chunks()), indexes(recovered)) == (meta(4), CHUNKS, [5])
    assert found == {key: data for key, _, data in PAYLOADS}
    assert (tuple(backup_chunks(backup.path)), [*backup_payloads(backup.path)]) == (CHUNKS, PAYLOADS)
