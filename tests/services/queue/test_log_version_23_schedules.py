"""Tests that the schedules of log version 23 keep their stored forms. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.schedules.commands import Schedule, Unschedule
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_23_schedules.msgpack")


def schedule(name: str, queue: str) -> Schedule:
    return Schedule(name, queue, b"1", 0, 0, 0, "", "UTC", 60_000, "last", 5, 60_005)


def entries() -> list[bytes]:
    commands = (
        RaiseVersion(22),
        *(schedule(name, "a") for name in ("replaced", "kept", "deleted")),
        schedule("replaced", "b"),
        RaiseVersion(23),
        schedule("kept", "b"),
        Unschedule("kept", queue="b"),
        Unschedule("deleted", queue="a"),
    )
    return [*map(encode_command, commands)]


def test_stored_entries_give_the_stored_state():
    stored, chunks = unpack(STORED.read_bytes())
    log = replayed("queue", stored)

    assert (stored, chunks) == (entries(), list(log.machine.snapshot()))
    schedules = log.restored().machine.inner.features.schedules.named("", "")
    assert [(each.said.name, each.said.queue) for each in schedules] == [("kept", "a"), ("replaced", "b")]


if __name__ == "__main__":
    STORED.write_bytes(pack([entries(), [*replayed("queue", entries()).machine.snapshot()]]))
