"""Tests that stored entries and snapshots of log version 27 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.schedules.commands import PauseSchedule, Prune, ResumeSchedule, Schedule
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_27.msgpack")


def schedule(name: str, every_ms: int = 1_000, *, declared: bool = True) -> Schedule:
    return Schedule(name, "q", b"1", 0, 0, 0, "", "UTC", every_ms, "last", 5, every_ms + 5, declared=declared)


COMMANDS = (
    RaiseVersion(27),
    *(schedule(name, declared=False) for name in ("q:paused", "q:resumed")),
    *(PauseSchedule(name, "q") for name in ("q:paused", "q:resumed")),
    ResumeSchedule("q:resumed", "", 9_000, 9_005, 4),
    schedule("q:paused"),
    *(schedule("q:changed", every_ms) for every_ms in (1_000, 2_000, 1_000)),
    *(schedule("q:many", number * 1_000) for number in range(1, 11)),
    Prune(("q:changed", "q:paused", "none")),
)


def test_stored_entries_and_snapshot_give_the_same_state():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("queue", entries)
    assert list(log.machine.snapshot()) == chunks

    restored = log.restored()

    schedules = restored.machine.inner.features.schedules
    assert {each.said.name: each.next_ms for each in schedules.named("", "")} == {
        "q:changed": 2_005, "q:many": 9_005, "q:paused": 0, "q:resumed": 9_005
    }  # fmt: skip
    assert schedules.bytes == 5_452
    assert [restored(schedule("q:changed"), passed_ms=each)["ok"] for each in (299_000, 1_000)] == [False, True]
    deleted = [restored(Prune(("q:many", "q:paused")), passed_ms=130_000)["names"] for _ in range(30)]
    assert deleted == [[]] * 29 + [["q:many"]]


if __name__ == "__main__":
    encoded = [encode_command(each) for each in COMMANDS]
    STORED.write_bytes(pack([encoded, list(replayed("queue", encoded).machine.snapshot())]))
