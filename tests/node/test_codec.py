"""Peer messages as msgpack lists (raft/transport/codec.py): what a version adds, the others can do without."""

import pytest
from msgspec.structs import replace

from mufakat_server.common.wire import WireError, pack, unpack
from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply, InstallSnapshot
from mufakat_server.raft.core.types import Configuration, Entry, EntryKind, SnapshotMeta
from mufakat_server.raft.joining import ADMITTED, EMPTY, REFUSED, TOO_OLD, WAIT, AdmissionReply, AdmissionRequest
from mufakat_server.raft.peer_messages import PeerMessage
from mufakat_server.raft.state_machine import EARLIEST_VERSION
from mufakat_server.raft.transport.codec import (
    decode,
    decode_admission_reply,
    decode_admission_request,
    decode_frame,
    encode,
    encode_admission_reply,
    encode_admission_request,
)
from tests.node.listening import encode_frame

MESSAGE = AppendEntries(
    "a",
    "b",
    3,
    7,
    4,
    2,
    4,
    (Entry(5, 3, 90, EntryKind.COMMAND, b"x"),),
    (9, 600),
    (4, (2,)),
    True,
    time_ms=95,
)


def packed(message: PeerMessage) -> list:
    return unpack(encode(message))


def test_a_message_comes_back_as_it_was() -> None:
    assert decode(encode(MESSAGE)) == MESSAGE


def test_a_frame_holds_messages_of_several_groups_in_their_order() -> None:
    messages = [("lock", MESSAGE), ("queue", AppendEntriesReply("b", "a", 3, 7, True)), ("lock", MESSAGE)]

    assert decode_frame(encode_frame(messages)) == messages


def test_a_message_of_a_version_that_did_not_tell_the_time_is_read() -> None:
    """Fields are added at the end, with a default."""
    read = decode(pack(packed(MESSAGE)[:-1]))

    assert (read.entries, read.wants_applied, read.time_ms) == (MESSAGE.entries, True, 0)


def test_what_a_snapshot_stands_for_comes_back_as_it_was() -> None:
    members = (("a", "host:1"),), (("a", "i"),)
    snapshot = SnapshotMeta(7, 3, 90, Configuration(("a", "b"), ("c",), *members, lease_ms=600))
    message = InstallSnapshot("a", "b", 3, 7, snapshot)
    *row, described = packed(message)

    assert decode(encode(message)) == message
    assert decode(pack([*row, described[:-1]])).snapshot.configuration.lease_ms == 0


@pytest.mark.parametrize(
    ("place", "wrong"),
    [(0, 99), (0, "3"), (1, b"a"), (3, "3"), (3, True), (8, 1), (8, [[3, 90, 0]]), (8, [[3, 90, 9, b"x"]]),
     (8, [[3, 90, 0, "x"]]), (9, [1]), (10, [4, ["2"]]), (11, 1)],
)  # fmt: skip
def test_a_message_with_a_field_of_another_shape_is_refused(place: int, wrong: object) -> None:
    """Also deep within it: the core takes what it gets for what its types say."""
    row = packed(MESSAGE)
    row[place] = wrong

    with pytest.raises(WireError):
        decode(pack(row))


def test_a_message_with_more_fields_or_without_one_that_has_no_default_is_refused() -> None:
    for row in ([*packed(MESSAGE), 1], packed(MESSAGE)[:5]):
        with pytest.raises(WireError):
            decode(pack(row))


def test_a_message_without_the_cluster_time_is_read_by_fc3f489() -> None:
    """It takes exactly the fields that it knows."""
    silent = replace(MESSAGE, time_ms=0)

    fields = unpack(encode(silent))

    assert len(fields) == 12
    assert decode(encode(silent)) == silent


def test_an_admission_is_read_by_releases_whose_logs_all_begin_alike() -> None:
    reply = AdmissionReply(ADMITTED, 3, "a", commit_index=9)
    earliest = AdmissionReply(ADMITTED, 3, "a", commit_index=9, begins=EARLIEST_VERSION)

    assert len(unpack(encode_admission_reply(reply))) == 6
    assert decode_admission_reply(encode_admission_reply(reply)) == reply
    assert decode_admission_reply(encode_admission_reply(earliest)) == earliest


@pytest.mark.parametrize(
    ("said", "taken"), [(ADMITTED, TOO_OLD), (EMPTY, TOO_OLD), (WAIT, WAIT), (REFUSED, REFUSED)]
)
def test_fc3f489_is_heard_but_takes_nobody_in(said: str, taken: str) -> None:
    """It does not say by which rules its log goes. Whoever did not hear it would take its group for one without
    data, and begin another."""
    reply = decode_admission_reply(pack([said, 3, "a", "a:1", "why"]))

    assert reply == AdmissionReply(taken, 3, "a", "a:1", "why")


def test_a_request_for_admission_is_read_by_releases_in_which_nobody_joined_by_itself() -> None:
    request = AdmissionRequest("d", "d1", "d:1")
    joining = AdmissionRequest("d", "d1", "d:1", joins=True)

    assert unpack(encode_admission_request(request)) == ["d", "d1", "d:1"]
    assert decode_admission_request(encode_admission_request(request)) == request
    assert decode_admission_request(encode_admission_request(joining)) == joining
