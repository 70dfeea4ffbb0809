"""Tests that stored entries and snapshots of log version 12 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.cache.replicated.commands import Fill, Incr, RenewLeases
from mufakat_server.services.lock.replicated.commands import Acquire, CancelWaits, DropWaiters
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_12.msgpack")

COMMANDS = {
    "lock": (
        RaiseVersion(12),
        Acquire("k", "a", value="first"),
        Acquire("k", "b", True, 30_000, 60_000, "b1", "node1", "boot", value="second"),
        Acquire("k", "c", True, 30_000, 60_000, "c1", "node2", "boot"),
        CancelWaits((("k", "b", "b1"),), 2_000),
        DropWaiters("node2", "", 2_000),
        Acquire("k", "a", value="changed"),
    ),
    "cache": (
        RaiseVersion(12),
        Fill("k", "node1", 1_000, "node1:boot", "claim"),
        RenewLeases((("k", 2), ("absent", 1)), 50_000),
        Incr("n", 1, "node1", None, 10_000),
        Incr("n", 1, "node1", None, 90_000),
    ),
}


def restored(group):
    entries, chunks = unpack(STORED.read_bytes())[group]
    assert list(replayed(group, entries).machine.snapshot()) == chunks
    return replayed(group, entries).restored().machine.inner


def test_values_and_kept_places_are_restored():
    machine = restored("lock")

    assert [each["value"] for each in machine.status("k")["holders"]] == ["changed"]
    waiters = machine._tables.waiters.values()
    assert [(each.owner, each.is_away, each.value) for each in waiters] == [("b", True, "second"), ("c", True, "")]


def test_renewed_lease_and_initial_ttl_are_restored():
    store = restored("cache").store

    assert store.line("n").value == b"2"
    assert store.fill_lease("k").expires_at - store.line("n").expires_at == 39_999


if __name__ == "__main__":
    encoded = {group: [*map(encode_command, commands)] for group, commands in COMMANDS.items()}
    stored = {group: [each, [*replayed(group, each).machine.snapshot()]] for group, each in encoded.items()}
    STORED.write_bytes(pack(stored))
