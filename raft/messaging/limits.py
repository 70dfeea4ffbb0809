"""Defines the size limits of peer messages. Each item in this table must fit into the item above it.

    packed value  a msgpack value of less than `MESSAGE_BYTES_MAX`; a receiver accepts nothing larger
    frame         one message, or several messages of up to `FRAME_BYTES_MAX` in total
    message       one entry or command of any legal size, or several that total up to `append_bytes_max`
                  (AppendEntries) or `FORWARD_BYTES_MAX` (commands that a follower forwards to the leader)
    command       `COMMAND_BYTES_MAX`, so that a single command and its overhead fit into a message
    request body  the setting `body_bytes_max`. A command is only slightly larger than its request body, and
                  `propose` rejects a command that is still too large.

No message may have more overhead than the constants below allow. tests/raft/node/test_frames.py checks this.
"""

from mufakat_server.common.wire import MESSAGE_BYTES_MAX

from ..core.config import CoreConfig
from .peer_messages import FORWARD_BYTES_MAX, FORWARD_COMMANDS_MAX

#: Maximum size of a message's fixed fields (numbers and two node ids), without entries or commands.
MESSAGE_OVERHEAD_BYTES = 512
#: Maximum overhead of an entry or command in a message.
ENTRY_OVERHEAD_BYTES = 32

#: Maximum size of a packed command. An AppendEntries with only this command still fits into a frame.
COMMAND_BYTES_MAX = MESSAGE_BYTES_MAX - (64 << 10)
#: Limits for a frame with several messages: their total size and their number. A receiver processes only complete
#: frames, so on a slow link a large frame delays all its messages and their replies.
FRAME_BYTES_MAX = 256 << 10
FRAME_MESSAGES_MAX = 256
#: A snapshot file is sent in chunks of this size.
CHUNK_BYTES = 256 << 10
#: A message of this size fills a whole packet, even on a network with jumbo frames.
LARGE_BYTES = 10 << 10


def check_limits(config: CoreConfig) -> None:
    """Raises ValueError if this Raft configuration allows a message that does not fit into a frame."""
    around = MESSAGE_OVERHEAD_BYTES
    largest = {
        "a command alone": COMMAND_BYTES_MAX + ENTRY_OVERHEAD_BYTES + around,
        "append_bytes_max": config.append_bytes_max + config.append_entries_max * ENTRY_OVERHEAD_BYTES + around,
        "FORWARD_BYTES_MAX": FORWARD_BYTES_MAX + FORWARD_COMMANDS_MAX * ENTRY_OVERHEAD_BYTES + around,
        "CHUNK_BYTES": CHUNK_BYTES + around,
        "FRAME_BYTES_MAX": FRAME_BYTES_MAX + around,
    }
    for limit, size in largest.items():
        # Use `>=`, because a receiver also rejects a frame whose size equals the limit.
        if size >= MESSAGE_BYTES_MAX:
            raise ValueError(f"{limit}: a message can have {size} bytes, but must stay below {MESSAGE_BYTES_MAX}")
