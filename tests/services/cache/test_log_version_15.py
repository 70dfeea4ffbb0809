"""Tests that stored entries and snapshots of log version 15 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.cache.replicated.commands import MarkUsed, Put, SetSharing
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_15.msgpack")

COMMANDS = (
    RaiseVersion(15),
    Put("used", b"1", "a"),
    Put("before", b"1", "a"),
    SetSharing("b", is_sharing=True),
    Put("during", b"1", "c"),
    Put("no copy", b"1", "a", keep_copy=False),
    SetSharing("b", is_sharing=False),
    Put("after", b"1", "a"),
    SetSharing("a", is_sharing=True),
    MarkUsed(("used", "missing")),
)


def test_sharers_their_states_and_the_lru_order_are_restored():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("cache", entries)
    assert list(log.machine.snapshot()) == chunks

    store = log.restored().machine.inner.store

    assert store.sharers.nodes == ("a",)
    assert [(line.key, dict(store.sharers.directory_of(line).holders)) for line in store.lines.unpinned()] == [
        ("before", {"a": "S", "b": "S"}),
        ("during", {"a": "S", "b": "S", "c": "S"}),
        ("no copy", {}),
        ("after", {"a": "M"}),
        ("used", {"a": "S", "b": "S"}),
    ]


if __name__ == "__main__":
    encoded = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([encoded, [*replayed("cache", encoded).machine.snapshot()]]))
