"""Tests that stored entries and snapshots of log version 13 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.cache.replicated.commands import Fill, Put
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_13.msgpack")

COMMANDS = (
    RaiseVersion(13),
    Put("unread", b"1", "node1"),
    Put("unread", b"2", "node1", keep_copy=False),
    Put("read", b"3", "node1", keep_copy=False),
    Fill("read", "node2"),
)


def test_lines_without_a_holder_and_in_state_e_are_restored():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("cache", entries)
    assert list(log.machine.snapshot()) == chunks

    lines = map(log.restored().machine.inner.store.line, ("unread", "read"))

    found = [(line.value, line.stored_directory.holders) for line in lines]
    assert found == [(b"2", ()), (b"3", (("node2", "E"),))]


if __name__ == "__main__":
    encoded = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([encoded, [*replayed("cache", encoded).machine.snapshot()]]))
