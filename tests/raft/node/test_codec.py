"""Tests the msgpack encoding of peer messages and its compatibility between releases (raft/transport/codec.py)."""

import pytest

from mufakat_server.common.wire import WireError, pack, unpack
from mufakat_server.raft.admission.group_identity import given_group_id
from mufakat_server.raft.admission.messages import ADMITTED, EMPTY, REFUSED, WAIT, JoinReply, JoinRequest
from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply, InstallSnapshot
from mufakat_server.raft.core.types import Configuration, Entry, EntryKind, SnapshotMeta
from mufakat_server.raft.messaging.peer_messages import PeerMessage
from mufakat_server.raft.state_machine import VERSION_0
from mufakat_server.raft.transport.codec import (
    decode,
    decode_admission_reply,
    decode_admission_request,
    decode_frame,
    encode,
    encode_admission_reply,
    encode_admission_request,
)
from tests.raft.node.peer_stubs import encode_frame

ENTRY = Entry(5, 3, 90, EntryKind.COMMAND, b"x")
MESSAGE = AppendEntries("a", "b", 3, 7, 4, 2, 4, (ENTRY,), (9, 600), (4, (2,)), True, time_ms=95)


def packed(message: PeerMessage) -> list:
    return unpack(encode(message))


def test_message_round_trips():
    assert decode(encode(MESSAGE)) == MESSAGE


def test_a_frame_holds_messages_of_several_groups_in_their_order():
    messages = [("lock", MESSAGE), ("queue", AppendEntriesReply("b", "a", 3, 7, True)), ("lock", MESSAGE)]

    assert decode_frame(encode_frame(messages)) == messages


@pytest.mark.parametrize(
    "later", [{}, {"group_id": given_group_id()}, {"lease_ms": 600}], ids=["none", "id", "lease"]
)
def test_snapshot_metadata_round_trips(later):
    configuration = Configuration(("a", "b"), ("c",), (("a", "host:1"),), (("a", "i"),), **later)
    message = InstallSnapshot("a", "b", 3, 7, SnapshotMeta(7, 3, 90, configuration))

    assert decode(encode(message)) == message


@pytest.mark.parametrize(
    ("place", "wrong"),
    [(0, 99), (0, "3"), (1, b"a"), (3, "3"), (3, True), (8, 1), (8, [[3, 90, 0]]), (8, [[3, 90, 9, b"x"]]),
     (8, [[3, 90, 0, "x"]]), (9, [1]), (10, [4, ["2"]]), (11, 1)],
)  # fmt: skip
def test_message_with_a_field_of_the_wrong_type_is_rejected(place, wrong):
    """Nested fields are checked too, because the core trusts the types."""
    row = packed(MESSAGE)
    row[place] = wrong

    with pytest.raises(WireError):
        decode(pack(row))


def test_message_with_an_extra_field_or_a_missing_required_field_is_rejected():
    for row in ([*packed(MESSAGE), 1], packed(MESSAGE)[:5]):
        with pytest.raises(WireError):
            decode(pack(row))


def test_admission_reply_omits_the_begins_field_so_that_refused_releases_can_read_it():
    reply = JoinReply(ADMITTED, 3, "a", commit_index=9)
    earliest = JoinReply(ADMITTED, 3, "a", commit_index=9, begins=VERSION_0)

    assert len(unpack(encode_admission_reply(reply))) == 6
    assert decode_admission_reply(encode_admission_reply(reply)) == reply
    assert decode_admission_reply(encode_admission_reply(earliest)) == earliest


def test_an_invitation_does_not_change_the_body_of_a_join_reply():
    assert unpack(encode_admission_reply(JoinReply(WAIT, 3, invites=True))) == [WAIT, 3, "", "", "", 0]


@pytest.mark.parametrize(("said", "taken"), [(ADMITTED, WAIT), (EMPTY, EMPTY), (WAIT, WAIT), (REFUSED, REFUSED)])
def test_admission_reply_of_fc3f489_is_decoded_but_admits_no_node(said, taken):
    """That release does not report its log version. A node that ignored the reply would assume that the group has
    no data, and would create a second group."""
    reply = decode_admission_reply(pack([said, 3, "a", "a:1", "why"]))

    assert reply == JoinReply(taken, 3, "a", "a:1", "why")


def test_admission_request_omits_the_joins_field_so_that_refused_releases_can_read_it():
    request = JoinRequest("d", "d1", "d:1")
    joining = JoinRequest("d", "d1", "d:1", joins=True)

    assert unpack(encode_admission_request(request)) == ["d", "d1", "d:1"]
    assert decode_admission_request(encode_admission_request(request)) == request
    assert decode_admission_request(encode_admission_request(joining)) == joining
