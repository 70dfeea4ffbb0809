"""Encodes peer messages as msgpack lists, `[tag, field, field, ...]`, in the field order of `raft.core.messages`.

A log entry is `[term, time_ms, kind, data]`, and its index is derived from `prev_log_index`. On the WebSocket between
two nodes, one frame carries several messages, as `[[group, message], ...]`:

    [["lock", [10, "node2", "node1", 7, [b"..."]]]]    Raft group "lock": `Forward` (tag 10), node2 to node1, batch 7

Data from the network is never trusted. msgspec checks the type of every field, and any mismatch raises `WireError`.
A new field comes last and has a default.
"""

from collections import deque
from collections.abc import Callable
from operator import attrgetter
from struct import Struct as Layout
from typing import Any

from msgspec import NODEFAULT, Struct, defstruct
from msgspec.structs import astuple, fields, replace

from mufakat_server.common.wire import WireError, pack_known, unpack, unpacker

from ..admission.messages import ADMITTED, WAIT, JoinReply, JoinRequest
from ..core.messages import (
    AppendEntries,
    AppendEntriesReply,
    Applied,
    InstallSnapshot,
    InstallSnapshotReply,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from ..core.types import Configuration, Entry, EntryKind, Index, NodeId, SnapshotMeta, Term
from ..messaging.limits import FRAME_BYTES_MAX, FRAME_MESSAGES_MAX
from ..messaging.peer_messages import (
    FETCH_BYTES_MAX,
    Beacon,
    Forward,
    ForwardReply,
    MemberChange,
    MemberChangeReply,
    PeerMessage,
    SnapshotChunk,
    SnapshotChunkReply,
    TransferReply,
)
from ..payload_refs import LENGTH_SHIFT, Listed
from ..state_machine import FIRST_VERSION


class _Snapshot(Struct, array_like=True, forbid_unknown_fields=True):
    """The wire format of a `SnapshotMeta`: its own fields, followed by the fields of its configuration."""

    index: Index
    term: Term
    time_ms: int
    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...]
    addresses: tuple[tuple[NodeId, str], ...]
    incarnations: tuple[tuple[NodeId, str], ...]
    group_id: str = ""
    lease_ms: int = 0


def _shape(cls: type[PeerMessage], **forms: Any) -> Any:
    """Returns a copy of the struct class `cls` with other field types. `forms` maps a field name to its new type."""
    described: list[Any] = [
        (field.name, forms.get(field.name, field.type), *([] if field.default is NODEFAULT else [field.default]))
        for field in fields(cls)
    ]
    tag = cls.__struct_config__.tag
    return defstruct(cls.__name__, described, tag=tag, array_like=True, forbid_unknown_fields=True)


_AppendEntries: Any = _shape(AppendEntries, entries=tuple[tuple[Term, int, EntryKind, bytes], ...])
_InstallSnapshot: Any = _shape(InstallSnapshot, snapshot=_Snapshot)
_ENTRIES_AT = AppendEntries.__struct_fields__.index("entries")
_PREVIOUS_AT = AppendEntries.__struct_fields__.index("prev_log_index")
_ENTRY_FIELDS = attrgetter("term", "time_ms", "kind", "data")
#: The header of a frame: the msgpack marker "array 16", followed by the number of messages.
_FRAME_HEAD, _LIST_OF = Layout(">BH"), 0xDC
FRAME_HEAD_BYTES = _FRAME_HEAD.size
#: Number of fields in a `JoinReply` from a release of log version 0.
_VERSION_0_REPLY_FIELDS = 5

_Message: Any = (
    RequestVote
    | RequestVoteReply
    | _AppendEntries
    | AppendEntriesReply
    | Applied
    | _InstallSnapshot
    | InstallSnapshotReply
    | ReadIndex
    | ReadIndexReply
    | TimeoutNow
    | Forward
    | ForwardReply
)
_ChunkReply = defstruct(
    "_ChunkReply",
    [
        ("next_offset", int),
        ("reply", InstallSnapshotReply | AppendEntriesReply | None),
        ("refusal", str, ""),
        ("left_bytes", int, 0),
    ],
    array_like=True,
    forbid_unknown_fields=True,
)
_read_message = unpacker(_Message)
_read_frame = unpacker(list[tuple[str, _Message | Beacon]])
_read_chunk = unpacker(tuple[_InstallSnapshot, str, int, int, bytes, int])
_read_chunk_reply = unpacker(_ChunkReply)


def _to_wire(message: PeerMessage | Beacon) -> Any:
    if type(message) is AppendEntries:
        row = [AppendEntries.__struct_config__.tag, *astuple(message)]
        row[1 + _ENTRIES_AT] = tuple(map(_ENTRY_FIELDS, message.entries))
        return row
    if type(message) is InstallSnapshot:
        return _InstallSnapshot(*astuple(message)[:-1], _snapshot_to_list(message.snapshot))
    return message


def _snapshot_to_list(snapshot: SnapshotMeta) -> list[Any]:
    configuration = snapshot.configuration
    return [
        snapshot.index,
        snapshot.term,
        snapshot.time_ms,
        configuration.voters,
        configuration.learners,
        configuration.addresses,
        configuration.incarnations,
        configuration.group_id,
        configuration.lease_ms,
    ]


def _from_wire(message: Any) -> Any:
    if type(message) is _AppendEntries:
        values = list(astuple(message))
        if rows := values[_ENTRIES_AT]:
            values[_ENTRIES_AT] = tuple([Entry(i, *row) for i, row in enumerate(rows, values[_PREVIOUS_AT] + 1)])
        return AppendEntries(*values)
    if type(message) is _InstallSnapshot:
        index, term, time_ms, *configuration = astuple(message.snapshot)
        snapshot = SnapshotMeta(index, term, time_ms, Configuration(*configuration))
        return InstallSnapshot(message.sender, message.to, message.term, message.sequence, snapshot)
    return message


def encode(message: PeerMessage) -> bytes:
    return pack_known(_to_wire(message))


def decode(data: bytes) -> PeerMessage:
    """Decodes the body of a POST. Raises WireError."""
    message: PeerMessage = _from_wire(_read_message(data))
    return message


def encode_chunk(chunk: SnapshotChunk) -> bytes:
    return pack_known(
        [
            _to_wire(chunk.message),
            chunk.snapshot_id,
            chunk.size,
            chunk.offset,
            chunk.data,
            chunk.checksum,
        ]
    )


def decode_chunk(data: bytes) -> SnapshotChunk:
    shape, *others = _read_chunk(data)
    return SnapshotChunk(_from_wire(shape), *others)


def encode_chunk_reply(reply: SnapshotChunkReply) -> bytes:
    return pack_known([reply.next_offset, reply.reply, reply.refusal, reply.left_bytes])


def decode_chunk_reply(data: bytes) -> SnapshotChunkReply:
    read = _read_chunk_reply(data)
    return SnapshotChunkReply(read.next_offset, read.reply, read.refusal, read.left_bytes)


encode_fetch = encode_fetch_reply = pack_known
decode_fetch_reply: Callable[[bytes], list[bytes | None]] = unpacker(list[bytes | None])
_read_fetch = unpacker(list[tuple[int, int]])


def decode_fetch(data: bytes) -> list[Listed]:
    """Decodes a request for payloads. Raises WireError, also if it asks for too much."""
    listed: list[Listed] = _read_fetch(data)
    if len(listed) > 1 and sum([max(0, ref) >> LENGTH_SHIFT for _, ref in listed]) > FETCH_BYTES_MAX:
        raise WireError(f"the payloads have more than {FETCH_BYTES_MAX} bytes")
    return listed


def encode_for(group: str, message: PeerMessage | Beacon) -> bytes:
    """Encodes a message as one element of a WebSocket frame."""
    return pack_known((group, _to_wire(message)))


def take_frame(waiting: deque[bytes]) -> bytes:
    """Removes messages (from `encode_for`) from `waiting` and returns them as one frame. Always takes the first
    message, and takes more while the frame stays within its limits."""
    taken = [waiting.popleft()]
    size = len(taken[0])
    while waiting and len(taken) < FRAME_MESSAGES_MAX and size + len(waiting[0]) <= FRAME_BYTES_MAX:
        size += len(waiting[0])
        taken.append(waiting.popleft())
    return _FRAME_HEAD.pack(_LIST_OF, len(taken)) + b"".join(taken)


def decode_frame(data: bytes | bytearray) -> list[tuple[str, PeerMessage | Beacon]]:
    """Returns the `(group, message)` pairs of a frame. Raises WireError."""
    return [(group, _from_wire(each)) for group, each in _read_frame(data)]


# Messages about members and leaders, which are sent by POST

encode_change = encode_change_reply = encode_transfer = encode_transfer_reply = pack_known
decode_transfer: Callable[[bytes], str] = unpacker(str)
decode_transfer_reply: Callable[[bytes], TransferReply] = unpacker(TransferReply)
decode_change: Callable[[bytes], MemberChange] = unpacker(MemberChange)
decode_change_reply: Callable[[bytes], MemberChangeReply] = unpacker(MemberChangeReply)
decode_admission_request: Callable[[bytes], JoinRequest] = unpacker(JoinRequest)
_read_admission_reply: Callable[[bytes], JoinReply] = unpacker(JoinReply)


# Join requests and replies omit their defaults, because they must also pass between this node and a node that it
# refuses as too old. An empty node that cannot read the evidence of a group could create a second one.


def encode_admission_request(request: JoinRequest) -> bytes:
    values = astuple(request)
    return pack_known(values if request.joins else values[:-1])


def encode_admission_reply(reply: JoinReply) -> bytes:
    values = astuple(reply)[:-2]  # The headers carry `incarnation` and `invites`.
    return pack_known(values[:-1] if reply.begins == FIRST_VERSION else values)


def decode_admission_reply(data: bytes) -> JoinReply:
    """An admission by a release of log version 0 is only evidence, because it lacks the right value of `begins`."""
    reply = _read_admission_reply(data)
    is_version0 = len(unpack(data)) == _VERSION_0_REPLY_FIELDS
    return replace(reply, verdict=WAIT) if is_version0 and reply.verdict == ADMITTED else reply
