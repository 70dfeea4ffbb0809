"""Tests which keys `mufakat export` and `mufakat import` find in a backup of the cache."""

import pytest

from mufakat_server.services.cache.replicated import large_commits
from mufakat_server.services.cache.replicated.commands import DecideLarge, Put
from tests.services.cache.tools import begin_large, cache, changes, redis_set
from tests.services.tools.cache_snapshots import TAKEN_MS, snapshot_of


def keys_in_backup(log, folder):
    snapshot = snapshot_of(log, folder)
    return {record.key: record[2:] for record in map(snapshot.record, snapshot.lines.values())}


@pytest.mark.parametrize("is_decided", [False, True])
def test_large_commit_is_seen_completely_or_not_at_all(tmp_path, monkeypatch, is_decided):
    monkeypatch.setattr(large_commits, "SETTLED_PER_ENTRY_MAX", 1)
    log = cache()
    log.apply(redis_set("ab"))
    begin_large(log, (*changes("a", None), *changes("bc", b"2")))
    if is_decided:
        log.apply(DecideLarge(1))

    expected = {b"b": (b"2", None), b"c": (b"2", None)} if is_decided else {b"a": (b"1", None), b"b": (b"1", None)}
    assert log.machine.store.large is not None
    assert keys_in_backup(log, tmp_path) == expected


def test_time_to_live_becomes_a_date_and_an_expired_key_is_left_out(tmp_path):
    log = cache()
    log.apply(Put("short", b"1", "node1", 100))
    log.apply(Put("long", b'"text"', "node1", 1_000))
    log.time_ms += 300

    assert keys_in_backup(log, tmp_path) == {b"long": (b"text", TAKEN_MS + 700)}
