"""Messages as msgpack lists: `[tag, field, field, ...]`, as their classes say (`raft.core.messages`).

An entry is `[term, time_ms, kind, data]` there, and its index follows from `prev_log_index`. A snapshot's meta is one
list with its configuration. A frame of the stream is `[[group, message], ...]`.

The rule of the file: nothing from the network is trusted to have the right shape. msgspec checks the types of all
fields while it reads, and whatever does not fit is a `WireError`. Fields that an earlier version did not know stand
at the end and have a default.
"""

from collections import deque
from collections.abc import Callable
from operator import attrgetter
from struct import Struct as Layout
from typing import Any

from msgspec import NODEFAULT, Struct, defstruct
from msgspec.structs import astuple, fields, replace

from mufakat_server.common.wire import pack_known, unpack, unpacker
from mufakat_server.raft.core.messages import (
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
from mufakat_server.raft.core.types import Configuration, Entry, EntryKind, Index, NodeId, SnapshotMeta, Term
from mufakat_server.raft.joining import ADMITTED, EMPTY, TOO_OLD, JoinReply, JoinRequest
from mufakat_server.raft.peer_messages import (
    Forward,
    ForwardReply,
    MemberChange,
    MemberChangeReply,
    PeerMessage,
    SnapshotChunk,
    SnapshotChunkReply,
)
from mufakat_server.raft.state_machine import FIRST_VERSION
from mufakat_server.raft.transport.limits import FRAME_BYTES_MAX, FRAME_MESSAGES_MAX


class _Snapshot(Struct, array_like=True, forbid_unknown_fields=True):
    """A `SnapshotMeta`: its own fields, then those of its configuration."""

    index: Index
    term: Term
    time_ms: int
    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...]
    addresses: tuple[tuple[NodeId, str], ...]
    incarnations: tuple[tuple[NodeId, str], ...]
    life: str = ""
    lease_ms: int = 0


def _shape(cls: type[PeerMessage], **forms: Any) -> Any:
    """The class with these fields in another form."""
    described = [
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
#: Before the messages of a frame: that so many follow, as msgpack says it.
_FRAME_HEAD, _LIST_OF = Layout(">BH"), 0xDC
FRAME_HEAD_BYTES = _FRAME_HEAD.size
#: Fields of an `JoinReply` of `fc3f489`, which says neither how far its log is committed nor how that began.
_VERSION_0_REPLY_FIELDS = 5

_Message: Any = (
    RequestVote | RequestVoteReply | _AppendEntries | AppendEntriesReply | Applied | _InstallSnapshot
    | InstallSnapshotReply | ReadIndex | ReadIndexReply | TimeoutNow | Forward | ForwardReply
)  # fmt: skip
_ChunkReply = defstruct(
    "_ChunkReply",
    [
        ("next_offset", int),
        ("reply", InstallSnapshotReply | AppendEntriesReply | None),
        ("refusal", str, ""),
    ],
    array_like=True,
    forbid_unknown_fields=True,
)
_read_message = unpacker(_Message)
_read_frame = unpacker(list[tuple[str, _Message]])
_read_chunk = unpacker(tuple[_InstallSnapshot, str, int, int, bytes, int])
_read_chunk_reply = unpacker(_ChunkReply)


def _written(message: PeerMessage) -> Any:
    """What is packed for it."""
    if type(message) is AppendEntries:
        row = [AppendEntries.__struct_config__.tag, *astuple(message)]
        row[1 + _ENTRIES_AT] = tuple(map(_ENTRY_FIELDS, message.entries))
        if not message.time_ms:
            # `fc3f489` does not know this field, which is the last.
            del row[-1]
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
        # What is known only where all members read it.
        *([configuration.life] if configuration.needs_later_version else []),
        *([configuration.lease_ms] if configuration.lease_ms else []),
    ]


def _read(message: Any) -> Any:
    """The message that was read in this form."""
    if type(message) is _AppendEntries:
        values = list(astuple(message))
        previous = values[_PREVIOUS_AT]
        values[_ENTRIES_AT] = tuple([Entry(i, *row) for i, row in enumerate(values[_ENTRIES_AT], previous + 1)])
        return AppendEntries(*values)
    if type(message) is _InstallSnapshot:
        index, term, time_ms, *configuration = astuple(message.snapshot)
        snapshot = SnapshotMeta(index, term, time_ms, Configuration(*configuration))
        return InstallSnapshot(message.sender, message.to, message.term, message.sequence, snapshot)
    return message


def encode(message: PeerMessage) -> bytes:
    """One message as the body of a POST."""
    return pack_known(_written(message))


def decode(data: bytes) -> PeerMessage:
    """The message in the body of a POST. Raises WireError."""
    message: PeerMessage = _read(_read_message(data))
    return message


def encode_chunk(chunk: SnapshotChunk) -> bytes:
    """A piece of a snapshot as the body of a POST."""
    return pack_known(
        [
            _written(chunk.message),
            chunk.snapshot_id,
            chunk.size,
            chunk.offset,
            chunk.data,
            chunk.checksum,
        ]
    )


def decode_chunk(data: bytes) -> SnapshotChunk:
    """Raises WireError."""
    shape, *others = _read_chunk(data)
    return SnapshotChunk(_read(shape), *others)


def encode_chunk_reply(reply: SnapshotChunkReply) -> bytes:
    row = [reply.next_offset, reply.reply]
    # Nodes of an earlier version read two fields; a third one is for them an answer that they cannot read, and that
    # ends their transfer, too.
    return pack_known([*row, reply.refusal] if reply.refusal else row)


def decode_chunk_reply(data: bytes) -> SnapshotChunkReply:
    """Raises WireError."""
    read = _read_chunk_reply(data)
    return SnapshotChunkReply(read.next_offset, read.reply, read.refusal)


def encode_for(group: str, message: PeerMessage) -> bytes:
    """A message as it stands in a frame of the stream."""
    return pack_known((group, _written(message)))


def take_frame(waiting: deque[bytes]) -> bytes:
    """Take the next of these, which `encode_for` has encoded, as one frame: the first always, and others as far as a
    receiver takes them together."""
    taken = [waiting.popleft()]
    size = len(taken[0])
    while waiting and len(taken) < FRAME_MESSAGES_MAX and size + len(waiting[0]) <= FRAME_BYTES_MAX:
        size += len(waiting[0])
        taken.append(waiting.popleft())
    return _FRAME_HEAD.pack(_LIST_OF, len(taken)) + b"".join(taken)


def decode_frame(data: bytes | bytearray) -> list[tuple[str, PeerMessage]]:
    """The messages of a frame, each with its group. Raises WireError."""
    return [(group, _read(each)) for group, each in _read_frame(data)]


# What nodes say to each other about members, by POST

encode_change = encode_change_reply = pack_known
decode_change: Callable[[bytes], MemberChange] = unpacker(MemberChange)
decode_change_reply: Callable[[bytes], MemberChangeReply] = unpacker(MemberChangeReply)
decode_admission_request: Callable[[bytes], JoinRequest] = unpacker(JoinRequest)
_read_admission_reply: Callable[[bytes], JoinReply] = unpacker(JoinReply)


def encode_admission_request(request: JoinRequest) -> bytes:
    """Without its last field where that says nothing: earlier releases do not know it."""
    values = astuple(request)
    return pack_known(values if request.joins else values[:-1])


def encode_admission_reply(reply: JoinReply, *, to_version0: bool = False) -> bytes:
    """The same of a reply. `to_version0`: `fc3f489` asks. It must be able to read that somebody here has data, or it
    begins another group."""
    values = astuple(reply)
    if to_version0 and reply.verdict != EMPTY:
        return pack_known(values[:_VERSION_0_REPLY_FIELDS])
    return pack_known(values[:-1] if reply.begins == FIRST_VERSION else values)


def decode_admission_reply(data: bytes) -> JoinReply:
    """Raises WireError."""
    reply = _read_admission_reply(data)
    is_version0 = len(unpack(data)) == _VERSION_0_REPLY_FIELDS
    return replace(reply, verdict=TOO_OLD) if is_version0 and reply.verdict in (ADMITTED, EMPTY) else reply
