"""Tests that stored rooms of log version 20 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.room import AMPLE, Absent, SetRoom
from mufakat_server.services.base.replicated.versions import RaiseVersion
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_20_room.msgpack")

COMMANDS = (
    RaiseVersion(20),
    SetRoom(1_100, AMPLE, "node1"),
    SetRoom(AMPLE, AMPLE, "node2", (("node3", 5_000_000, 40_000_000),)),
)


def test_the_short_disk_and_the_absent_voters_are_restored_until_the_next_room():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("queue", entries)
    assert list(log.machine.snapshot()) == chunks
    log = log.restored()
    limits = log.machine.limits
    assert (limits.room, limits.short_node, limits.absent) == (
        None,
        "node2",
        (Absent("node3", 5_000_000, 40_000_000),),
    )

    log(SetRoom(AMPLE, AMPLE))

    assert (log.machine.limits.short_node, log.machine.limits.absent) == ("", ())


if __name__ == "__main__":
    encoded = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([encoded, [*replayed("queue", encoded).machine.snapshot()]]))
