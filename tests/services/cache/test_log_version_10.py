"""Tests that stored entries and snapshots of log version 10 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.cache.replicated.commands import Fill, Put
from mufakat_server.services.cache.replicated.tables.key_tags import key_tag
from tests.services.log import Log

STORED = Path(__file__).with_name("log_version_10.msgpack")
TAG = key_tag("7")
COMMANDS = (
    RaiseVersion(10),
    Fill("a", "node1", 60_000, "boot", f"first writes:{TAG}"),
    Fill("b", "node1", 60_000, "boot", f"second {TAG}"),
    Put("7", b"1", "node1"),
)


def replayed(entries):
    log = Log("cache")
    for entry in entries:
        log.apply(entry, 1)
    return log


def test_stored_entries_and_snapshot_give_the_same_state():
    entries, chunks = unpack(STORED.read_bytes())
    assert list(replayed(entries).machine.snapshot()) == chunks
    log = replayed(entries).restored()

    fills = [Put(key, b"1", "node1", tags=(TAG,), lease=log.machine.inner.store.lease_token(key)) for key in "ab"]
    assert [log(fill).get("reason") for fill in fills] == ["lease_lost", None]


if __name__ == "__main__":
    encoded = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([encoded, list(replayed(encoded).machine.snapshot())]))
