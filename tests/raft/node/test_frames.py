"""Tests the size limits of messages and frames on the peer stream."""

from collections import deque

import pytest

from mufakat_server.common.settings.config import SETTINGS
from mufakat_server.common.wire import MESSAGE_BYTES_MAX
from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply, ReadIndex
from mufakat_server.raft.core.types import Entry, EntryKind
from mufakat_server.raft.errors import TooLarge
from mufakat_server.raft.messaging.limits import (
    COMMAND_BYTES_MAX,
    ENTRY_OVERHEAD_BYTES,
    MESSAGE_OVERHEAD_BYTES,
    check_limits,
)
from mufakat_server.raft.messaging.peer_messages import Forward, ForwardReply, PeerMessage
from mufakat_server.raft.transport.codec import decode_frame, encode_for, take_frame

#: The largest number and the longest node id that a message can contain.
HUGE = (1 << 63) - 1
ID = "n" * 64
#: The smallest size for which msgpack uses its longest length prefix.
LONG = 1 << 16


def appending(*sizes: int) -> AppendEntries:
    entries = tuple(
        Entry(HUGE - len(sizes) + offset, HUGE, HUGE, EntryKind.COMMAND, bytes(size))
        for offset, size in enumerate(sizes, 1)
    )
    return AppendEntries(
        ID, ID, HUGE, HUGE, HUGE - len(sizes), HUGE, HUGE, entries, (HUGE, HUGE), (HUGE, ()), wants_applied=True
    )


def frames_of(*messages: PeerMessage) -> list[bytes]:
    """Returns the frames that a link would write for the messages."""
    waiting = deque(encode_for("queue", message) for message in messages)
    frames = []
    while waiting:
        frames.append(take_frame(waiting))
    return frames


def most_bytes(message: PeerMessage) -> int:
    """Returns the upper bound that the limits assume for the message's encoded size."""
    data: tuple[bytes, ...] = ()
    if isinstance(message, AppendEntries):
        data = tuple(entry.data for entry in message.entries)
    elif isinstance(message, Forward):
        data = message.commands
    return MESSAGE_OVERHEAD_BYTES + sum(len(each) + ENTRY_OVERHEAD_BYTES for each in data)


@pytest.mark.parametrize(
    "make",
    [lambda: appending(COMMAND_BYTES_MAX), lambda: Forward(ID, ID, HUGE, (bytes(COMMAND_BYTES_MAX),))],
)
def test_two_messages_of_the_largest_legal_size_go_in_two_frames(make):
    """Regression: a frame above the limit crashed the process."""
    frames = frames_of(make(), make())

    assert 2 == len(frames)
    assert all(len(frame) < MESSAGE_BYTES_MAX for frame in frames)
    assert [make()] == [message for _, message in decode_frame(frames[0])]


@pytest.mark.parametrize(
    "make",
    [
        appending,
        lambda: appending(*[LONG] * 100),
        lambda: Forward(ID, ID, HUGE, (bytes(LONG),) * 100),
        lambda: ForwardReply(ID, ID, HUGE, HUGE, HUGE, "not_leading"),
        lambda: ReadIndex(ID, ID, HUGE, HUGE),
        lambda: AppendEntriesReply(ID, ID, HUGE, HUGE, True, HUGE, HUGE, HUGE, HUGE, HUGE, HUGE),
    ],
)
def test_encoded_message_is_no_larger_than_the_limits_assume(make):
    message = make()

    assert len(encode_for("g" * 32, message)) <= most_bytes(message)


def test_inconsistent_limits_are_rejected_at_startup():
    check_limits(CoreConfig(id="a"))
    body = next(setting for setting in SETTINGS if setting.field == "body_bytes_max")
    assert body.maximum + (1 << 20) < COMMAND_BYTES_MAX

    with pytest.raises(ValueError, match="append_bytes_max"):
        check_limits(CoreConfig(id="a", append_bytes_max=MESSAGE_BYTES_MAX))


@pytest.mark.long
async def test_command_of_the_maximum_size_is_committed_and_a_larger_one_is_rejected(group, follower):
    with pytest.raises(TooLarge):
        await follower.propose(bytes(COMMAND_BYTES_MAX + 1))

    assert 1 == await follower.propose(bytes(COMMAND_BYTES_MAX))
    assert not group.fatal
