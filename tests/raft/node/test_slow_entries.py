"""Tests that the time to apply each entry is measured and that slow entries are logged."""

from collections import deque
from dataclasses import replace

import pytest
from structlog.testing import capture_logs

from mufakat_server.raft.core.types import Entry, EntryKind, SnapshotMeta
from mufakat_server.raft.hooks import UNTIMED
from mufakat_server.raft.runtime.applier import SLOW_SECONDS, Applier
from mufakat_server.services.base.node.slow_entries import log_slow_entry
from mufakat_server.services.base.replicated.envelope import encode_command, join_commands
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.lock.replicated.commands import Acquire, Release
from mufakat_server.services.lock.replicated.machine import LockMachine

ACQUIRE, RELEASE = encode_command(Acquire("k", "a")), encode_command(Release("k", "a"))


@pytest.mark.parametrize(
    ("kind", "data", "named"),
    [
        (EntryKind.COMMAND, ACQUIRE, "acquire"),
        (EntryKind.COMMAND, join_commands([ACQUIRE, RELEASE, RELEASE]), "1 acquire, 2 release"),
        (EntryKind.NOOP, b"", "none: the cluster time advanced"),
    ],
)
def test_log_line_names_the_commands_of_a_slow_entry(kind, data, named):
    with capture_logs() as logged:
        log_slow_entry("lock", Entry(7, 1, 1, kind, data), 0.1234)

    (line,) = logged
    assert (line["event"], line["index"], line["command"], line["ms"]) == (
        "an entry took long to apply",
        7,
        named,
        123,
    )


def test_each_entry_is_timed():
    times = [0.0, 0.25, 1.0, 1.0 + SLOW_SECONDS]
    observed, slow = [], []
    timing = replace(
        UNTIMED,
        stopwatch_s=iter(times).__next__,
        observe_apply_seconds=observed.append,
        on_slow_entry=lambda entry, seconds: slow.append((entry.index, seconds)),
    )
    applier = Applier(ReplicatedMachine(LockMachine), timing, start=SnapshotMeta())

    applier.apply(deque(Entry(index, 1, 1, EntryKind.COMMAND, ACQUIRE) for index in (1, 2)))

    assert observed == pytest.approx([0.25, SLOW_SECONDS])
    assert slow[0] == (1, 0.25)
