"""Tests that the lock periods of log version 23 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.lock.replicated.commands import Acquire, Release
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_23_periods.msgpack")


def finished(key: str, *periods: str) -> list[Acquire | Release]:
    return [each for period in periods for each in (Acquire(key, "a", period=period), Release(key, "a", done=True))]


COMMANDS = (
    RaiseVersion(22),
    *finished("old", "2027-01-07", "2027-01-08"),
    RaiseVersion(23),
    *finished("old", "2027-01-09", "2027-01-08"),
    *finished("forms", "2027-01", "am", "20270108", "2027-W01", "2030", "8.1.2027", "2027q1"),
)


def test_remembered_periods_are_restored():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("lock", entries)
    assert list(log.machine.snapshot()) == chunks

    records = [record[1:] for record in log.restored().machine.inner.snapshot() if record[0] == "done"]

    assert {key: [*(period for period, _ in earlier), last] for key, last, _, *earlier in records} == {
        "old": ["2027-01-08", "2027-01-09"],
        "forms": ["20270108", "2027-W01", "2030", "8.1.2027", "2027q1"],
    }


if __name__ == "__main__":
    encoded = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([encoded, [*replayed("lock", encoded).machine.snapshot()]]))
