"""Tests in the state machine that a group switches to `copies-lru`, and that this policy evicts only copies."""

import pytest

from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.room import AMPLE, SetRoom
from mufakat_server.services.base.replicated.versions import COPIES_SINCE, RaiseVersion
from mufakat_server.services.cache.replicated import large_commits
from mufakat_server.services.cache.replicated.commands import BeginLarge, DecideLarge, Put, SetEviction, StagePart
from mufakat_server.services.cache.replicated.eviction import PERMANENT_EVICTED_TOPIC
from tests.services.cache.tools import changes, lines_of, observable, redis_set
from tests.services.log import Log

HOUR_MS = 3_600_000
VALUE = b"1" * 649
#: What a line with `VALUE` and a key of one character counts.
LINE_BYTES = 1000


def old_cache(keys="", **limits):
    """Returns a cache of the last version without copies, whose lines expire."""
    log = Log("cache")
    log(RaiseVersion(COPIES_SINCE - 1))
    log(SetLimits(tuple(limits.items())))
    for key in keys:
        log(Put(key, VALUE, "node1", HOUR_MS))
    return log


def upgrade(log):
    """Raises the version, also in a replica from a snapshot. Returns the policy."""
    twin = log.restored()
    for each in (log, twin):
        each(RaiseVersion(COPIES_SINCE))
    assert observable(log.machine.inner) == observable(twin.machine.inner) == observable(log.restored().machine.inner)
    assert log.restored().machine.inner.store.policy is log.machine.inner.store.policy
    return log.machine.inner.store.policy.name


def put_copies(log, keys):
    return [log(Put(key, VALUE, "node1", HOUR_MS, is_copy=True))["ok"] for key in keys]


def keys_of(log):
    return "".join(sorted(line.key for line in lines_of(log.machine.inner)))


def test_new_group_has_the_default_policy_and_still_takes_an_initial_one():
    log = Log("cache")

    assert upgrade(log) == "copies-lru"
    assert log.restored()(SetEviction("allkeys-lru", is_initial=True))["policy"] == "allkeys-lru"


@pytest.mark.parametrize("limits", [{"lines_max": 8}, {"bytes_max": 8 * LINE_BYTES}])
def test_existing_lines_that_fit_into_their_share_become_protected(limits):
    log = old_cache("abcdefg", **limits)

    assert upgrade(log) == "copies-lru"

    assert all(put_copies(log, "xyz"))
    assert log(Put("h", VALUE, "node1"))["reason"] == "quota"
    assert keys_of(log) == "abcdefgz"


@pytest.mark.parametrize("limits", [{"lines_max": 8}, {"bytes_max": 8 * LINE_BYTES}])
def test_full_cache_keeps_its_policy_and_reports_the_loss_of_each_line_that_is_no_copy(limits):
    log, reports = old_cache("abcdefgh", **limits), []

    assert upgrade(log) == "volatile-first"

    for key in "qrstuvwxyz":
        assert all(put_copies(log, key))
        reports.append((PERMANENT_EVICTED_TOPIC, None) in log.events)
    assert reports == [True] * 8 + [False] * 2
    assert (log.machine.inner.store.policy.name, log.machine.inner.store.is_policy_set) == ("volatile-first", False)


def test_admin_who_chooses_the_default_for_a_full_cache_loses_no_line():
    log = old_cache("abcdefgh", lines_max=8)
    upgrade(log)

    log(SetEviction("copies-lru"))

    assert put_copies(log, "x") == [False]
    log(SetLimits((("lines_max", 10),)))
    assert all(put_copies(log, "xyz"))
    assert keys_of(log) == "abcdefghyz"


def test_scarce_memory_counts_as_a_lower_limit_at_the_switch():
    log = old_cache("abcdefgh")
    log(SetRoom(8 * LINE_BYTES, AMPLE))

    assert upgrade(log) == "volatile-first"


def test_decided_large_commit_counts_at_the_switch(monkeypatch):
    monkeypatch.setattr(large_commits, "SETTLED_PER_ENTRY_MAX", 1)
    log = old_cache(lines_max=8)
    for command in (BeginLarge("node1"), StagePart(changes=changes("abcdefgh"), wall_ms=1), DecideLarge(1)):
        log(command)

    assert upgrade(log) == "volatile-first"


@pytest.mark.parametrize("policy", ["volatile-first", "allkeys-lru"])
def test_chosen_policy_stays(policy):
    log = old_cache()
    log(SetEviction(policy))

    assert upgrade(log) == policy


def test_older_log_ignores_the_new_name_as_an_older_node_does():
    assert old_cache()(SetEviction("copies-lru"))["policy"] == "volatile-first"


def test_snapshot_of_an_older_log_has_only_the_categories_of_that_time():
    log = old_cache()
    log(BeginLarge("node1"))

    (head,) = [row for row in log.machine.inner.snapshot() if row[:2] == ["large", "head"]]

    assert head[6] == [[[0] * 7] * 3] * 2 + [0]


@pytest.mark.parametrize(
    "shortage",
    [SetLimits((("lines_max", 1),)), SetLimits((("bytes_max", 1),)), SetRoom(1, AMPLE), SetRoom(AMPLE, 1)],
    ids=["lines", "bytes", "memory", "disk"],
)
def test_lower_limit_and_scarce_space_evict_no_protected_line(shortage):
    log = old_cache("a")
    upgrade(log)
    for command in (Put("b", VALUE, "node1"), redis_set("c"), redis_set("d", ttl_ms=HOUR_MS)):
        log(command)
    put_copies(log, "xyz")

    log(shortage)

    assert log(Put("e", VALUE, "node1"))["reason"] == "quota"
    assert keys_of(log) == ("abcdxyz" if shortage == SetRoom(AMPLE, 1) else "abcdz")


@pytest.mark.parametrize(
    ("policy", "kept"), [("volatile-first", ""), ("allkeys-lru", ""), ("volatile-lru", "a"), ("noeviction", "ab")]
)
def test_other_policies_treat_a_copy_like_any_string(policy, kept):
    log = old_cache(lines_max=4)
    upgrade(log)
    log(SetEviction(policy))
    log(Put("a", VALUE, "node1", is_copy=True))

    put_copies(log, "bwxyz")

    assert keys_of(log).rstrip("wxyz") == kept
