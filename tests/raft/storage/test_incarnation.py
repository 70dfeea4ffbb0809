"""Tests how the incarnation (the id of a data directory) and the group identity (`group_id`) are stored."""

from dataclasses import replace
from pathlib import Path

import pytest

from mufakat_server.raft.core.types import Configuration, SnapshotMeta
from mufakat_server.raft.storage import CorruptStorage, open_storage
from mufakat_server.raft.storage.incarnation import (
    GROUP_ID_NAME,
    INCARNATION_NAME,
    load_admission,
    load_group_id,
    save_group_id,
    save_joining,
    take_incarnation,
)
from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.raft.storage.record import MalformedBody, decode_meta, encode_meta
from tests.raft.storage.builders import meta, segments

GROUP_ID = "g0006449c1d2e3f-9c0d1e77a1b2"
BARE = replace(meta(7), configuration=Configuration(("node1", "node2"), ("nœud",)))
BOUND = replace(
    BARE,
    configuration=replace(
        BARE.configuration,
        addresses=(("node1", "127.0.0.1:8000"), ("nœud", "[::1]:8002")),
        incarnations=(("node2", "f" * 32),),
    ),
)
ALIVE = replace(BOUND, configuration=replace(BOUND.configuration, group_id=GROUP_ID))
AGREED = replace(ALIVE, configuration=replace(ALIVE.configuration, lease_ms=600))


def open_and_take(directory: Path) -> str:
    storage, recovered = open_storage(directory)
    try:
        return take_incarnation(directory, fresh=recovered.fresh)
    finally:
        storage.close()


def test_a_directory_keeps_its_incarnation_as_long_as_it_has_its_log(tmp_path: Path) -> None:
    """A node whose log was deleted has lost its votes, so it needs a new incarnation. A half-written temporary file
    is ignored."""
    (tmp_path / (INCARNATION_NAME + ".new")).write_bytes(b"12")
    first = open_and_take(tmp_path)
    again = open_and_take(tmp_path)
    for segment in segments(tmp_path):
        segment.unlink()

    assert first == again != open_and_take(tmp_path)


def test_directory_stores_its_group_identity(tmp_path: Path) -> None:
    """The identity is available right after a start. It is ignored if the directory has no log."""
    open_and_take(tmp_path)
    before = load_group_id(tmp_path, fresh=False)

    save_group_id(tmp_path, GROUP_ID)

    assert before == ""
    assert load_group_id(tmp_path, fresh=False) == GROUP_ID
    assert load_group_id(tmp_path, fresh=True) == ""


@pytest.mark.parametrize("content", [b"", b"\n", b"0" * 32, b"0 1\n", b"0" * 80 + b"\n"])
def test_damaged_incarnation_or_identity_file_is_an_error(tmp_path: Path, content: bytes) -> None:
    """With a new or empty value, the node would look like a wiped node or a node without a group identity."""
    for name, read in ((INCARNATION_NAME, take_incarnation), (GROUP_ID_NAME, load_group_id)):
        (tmp_path / name).write_bytes(content)

        with pytest.raises(CorruptStorage):
            read(tmp_path, fresh=False)


@pytest.mark.parametrize("whole", [SnapshotMeta(), BARE, BOUND, ALIVE, AGREED])
def test_snapshot_metadata_round_trips_and_is_rejected_if_truncated(whole: SnapshotMeta) -> None:
    """A follower learns the members and their addresses from a snapshot. A prefix is valid only if it is a complete
    encoding without the optional fields."""
    body = encode_meta(whole)

    assert whole == decode_meta(body)
    for length in range(len(body)):
        if body[:length] not in [encode_meta(earlier) for earlier in (BARE, BOUND, ALIVE)]:
            with pytest.raises(MalformedBody):
                decode_meta(body[:length])
    with pytest.raises(MalformedBody):
        decode_meta(encode_meta(AGREED) + b"\0")


@pytest.mark.parametrize("joining", ["empty", "reverted"])
def test_reason_to_join_is_read_from_its_file_and_an_identity_needs_its_entry(tmp_path: Path, joining: str) -> None:
    open_and_take(tmp_path)
    (tmp_path / "JOINING").write_text(f"{joining}\n")
    save_group_id(tmp_path, GROUP_ID)

    before = load_admission(tmp_path, read_directory(tmp_path))
    save_joining(tmp_path, "")

    assert (before.joining, before.group_id) == (joining, "")
    assert load_admission(tmp_path, read_directory(tmp_path)).joining == ""


def test_the_identity_file_shows_that_an_empty_log_has_had_entries(tmp_path):
    def has_had_entries():
        storage, recovered = open_storage(tmp_path)
        storage.close()
        return load_admission(tmp_path, recovered).has_had_entries

    assert [has_had_entries(), has_had_entries()] == [False, False]
    save_group_id(tmp_path, GROUP_ID)
    assert has_had_entries()
