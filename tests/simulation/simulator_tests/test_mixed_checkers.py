"""Shows that the checkers of mixed seeds reject wrong histories, and accept the legal ones next to them."""

from collections import Counter

import pytest

from mufakat_server.services.cache.replicated.tables.key_tags import key_tag
from tests.simulation.mixed.jobs import JobRecord, check_jobs
from tests.simulation.mixed.value_checker import (
    DELETE,
    FLUSH,
    TAG,
    WRITE,
    Invalidation,
    Read,
    Value,
    ValueRecord,
    check_values,
)

ALL = {(DELETE, "view"), (WRITE, "view"), (TAG, "tag"), (DELETE, "user"), (WRITE, "user"), (FLUSH, "")}
OTHERS = {(DELETE, "moved"), (DELETE, "other"), (TAG, "other")}


def invalidations_of(stored: dict[str, int], *, leased_us=100, key="view", read_us=30, is_guarded=False):
    """Returns the invalidations from 10 to 20 us after which a read of the value is reported."""
    found = set()
    for kind, name in ALL | OTHERS:
        value = Value("view", ("tag", key_tag("user")), leased_us, is_guarded=is_guarded)
        record = ValueRecord({"old": value}, [Invalidation(kind, name, 10, 20)], [Read(key, "old", read_us)])
        for each, at_us in stored.items():
            record.on_stored(each, "old", at_us)
        if list(check_values(record)):
            found.add((kind, name))
    return found


def test_a_stored_value_must_not_survive_its_invalidations():
    assert invalidations_of({"view": 5}) == ALL


def test_a_concurrent_write_or_read_is_not_reported():
    assert invalidations_of({"view": 15}) == set()
    assert invalidations_of({"view": 5}, read_us=15) == set()


def test_a_running_fill_may_survive_only_an_unannounced_write_of_its_key_tag():
    assert invalidations_of({"view": 25}, leased_us=5) == ALL - {(WRITE, "user")}
    assert invalidations_of({"view": 25}, leased_us=5, is_guarded=True) == ALL


def test_a_renamed_value_keeps_its_tags():
    by_tags = {(TAG, "tag"), (DELETE, "user"), (WRITE, "user")}

    assert invalidations_of({"view": 3, "moved": 5}, key="moved") == {(DELETE, "moved"), (FLUSH, ""), *by_tags}
    assert invalidations_of({"view": 3, "moved": 15}, key="moved") == by_tags


def test_a_read_follows_the_invalidations_of_its_own_pipeline():
    deletion = Invalidation(DELETE, "view", 10, 20)
    record = ValueRecord({"old": Value("view")}, [deletion], [Read("view", "old", 10, behind=(deletion,))])
    record.on_stored("view", "old", 5)

    assert "after a deletion" in next(check_values(record))


def test_a_rejected_value_must_not_be_read():
    record = ValueRecord({"old": Value("view", is_rejected=True)}, [], [Read("view", "old", 10)])

    assert "not written" in next(check_values(record))


@pytest.mark.parametrize(
    ("fate", "evicted", "problem"),
    [
        ({"received": [b"job"]}, set(), ""),
        ({"left": [b"job"]}, set(), ""),
        ({"left": [b"job"]}, {b"job"}, ""),
        ({}, {b"job"}, ""),
        ({"excuses": Counter(["list"])}, set(), ""),
        ({}, set(), "popped jobs never reached"),
        ({"excuses": Counter(["other list"])}, set(), "popped jobs never reached"),
        ({"received": [b"job"], "left": [b"job"]}, set(), "the job b'job' was received"),
        ({"received": [b"job"]}, {b"job"}, "the job b'job' was received"),
        ({"received": [b"job", b"other"]}, set(), "a list had the job"),
    ],
)
def test_each_acknowledged_job_has_one_fate(fate, evicted, problem):
    found = next(check_jobs(JobRecord({b"job": "list"}, {b"job"}, **fate), evicted), "")

    assert found.startswith(problem)
    assert bool(found) == bool(problem)
