"""Tests the eviction policies and the admission of writes in the state machine."""

import random

import pytest

from mufakat_server.services.cache.replicated import expiry_and_invalidation, large_commits
from mufakat_server.services.cache.replicated.admission import Usage
from mufakat_server.services.cache.replicated.commands import (
    BOOKKEEPING,
    DRAINING,
    ENQUEUING,
    KEEP_EXPIRY,
    KEEP_VALUE,
    STORING,
    BeginLarge,
    ConditionalWrite,
    DecideLarge,
    Fill,
    FillMany,
    Incr,
    Invalidate,
    Put,
    PutMany,
    SetEviction,
    SettleLarge,
    StagePart,
)
from mufakat_server.services.cache.replicated.eviction import is_over
from mufakat_server.services.cache.replicated.eviction_policies import POLICIES
from tests.services.cache.tools import Log, begin_large, cache, changes, lines_of, observable, redis_set

HOUR_MS = 3_600_000


def keys_of(log):
    return "".join(sorted(line.key for line in lines_of(log.machine)))


def finish(log):
    while log.machine.store.large is not None or is_over(log.machine.store):
        log.apply(SettleLarge())


def count_admitted(log, purpose):
    return sum(log.apply(redis_set([f"{log.index}"], purpose=purpose))["ok"] for _ in range(40))


@pytest.mark.parametrize(
    "command",
    [
        Put("b", b"1" * 2000, "node1"),
        PutMany(tuple((key, b"1", None, None) for key in "bcdefg"), "node1"),
        Incr("b" * 2000, 1, "node1"),
        redis_set("bcdefg"),
    ],
    ids=lambda command: command.OP,
)
def test_write_that_cannot_fit_is_rejected_and_evicts_nothing(command):
    log = cache(bytes_max=2000)
    log.apply(Put("a", b"1", "node1"))

    answer = log.apply(command)

    assert (answer["reason"], answer["limit"], keys_of(log)) == ("quota", "bytes_max", "a")
    assert "`bytes_max` of 2000" in answer["detail"] and "/admin/limits" in answer["detail"]


def test_write_keeps_its_lines_while_later_entries_make_room(monkeypatch):
    monkeypatch.setattr(expiry_and_invalidation, "EVICTED_PER_ENTRY_MAX", 1)
    log = cache(lines_max=5)
    log.apply(redis_set("abcde"))

    log.apply(redis_set("xyz", ttl_ms=HOUR_MS))
    finish(log := log.restored(lines_max=5))

    assert keys_of(log) == "dexyz"


@pytest.mark.parametrize(
    ("staged", "kept"),
    [
        (changes("wxyz", ttl_ms=HOUR_MS), "ewxyz"),
        (changes("uvwxyz"), "abcde"),
        (changes("cde", None) + changes("xyz"), "abxyz"),
    ],
    ids=["evicts others", "does not fit", "frees its own room"],
)
def test_large_commit_evicts_like_a_small_one(monkeypatch, staged, kept):
    monkeypatch.setattr(large_commits, "SETTLED_PER_ENTRY_MAX", 1)
    log = cache(lines_max=5)
    log.apply(redis_set("abcde"))

    begin_large(log, staged)
    log.apply(DecideLarge(1))
    finish(log)

    assert keys_of(log) == kept


def test_line_that_a_large_commit_has_replaced_is_not_reported_as_evicted(monkeypatch):
    monkeypatch.setattr(large_commits, "SETTLED_PER_ENTRY_MAX", 1)
    log = cache(lines_max=3)
    log.apply(redis_set("abc"))
    begin_large(log, changes("az"))

    log.apply(DecideLarge(1))
    log.apply(SettleLarge())

    assert [(each.key, each.cause) for each in log.transitions] == [("a", "move"), ("a", "write"), ("b", "evict")]


def test_large_commit_is_checked_by_the_policy_at_its_decision():
    log = cache(lines_max=8)
    begin_large(log, changes("abcdefgh"))
    log.apply(SetEviction("noeviction"))

    assert log.apply(DecideLarge(1))["reason"] == "quota"


def test_other_writes_leave_room_for_a_decided_large_commit(monkeypatch):
    monkeypatch.setattr(large_commits, "SETTLED_PER_ENTRY_MAX", 1)
    log = cache("noeviction", lines_max=8)
    begin_large(log, changes("abcde"))
    log.apply(DecideLarge(1))

    assert count_admitted(log, STORING) == 2


def test_each_purpose_has_its_share_of_the_reserve():
    log = cache("noeviction", lines_max=32)

    assert [count_admitted(log, each) for each in (ENQUEUING, STORING, BOOKKEEPING, DRAINING)] == [28, 0, 2, 2]


def test_producer_cannot_take_the_part_of_the_reserve_that_its_batch_frees():
    log = cache("noeviction", lines_max=8)
    log.apply(redis_set("abcdefgh", purpose=DRAINING))
    swap = changes("a", None) + changes("z")

    writes = [ConditionalWrite((), swap, "n1", purpose=each) for each in (ENQUEUING, STORING)]
    assert [log.apply(each)["ok"] for each in writes] == [False, True]


def test_cache_that_is_full_at_a_change_of_the_policy_gets_one_reserve():
    log = cache(lines_max=32)
    count_admitted(log, STORING)
    admitted = []

    for purpose in (STORING, DRAINING, DRAINING):
        log.apply(SetEviction("noeviction"))
        admitted.append(count_admitted(log, purpose))

    assert admitted == [0, 4, 0]


def test_shared_tag_counts_once_against_the_quota():
    log = cache("noeviction", bytes_max=16_000)

    while log.apply(Put(f"{log.index}", b"1", "node1", tags=("shared",)))["ok"]:
        pass

    assert 13_500 < log.machine.store.statistics().bytes <= 14_000


def test_initial_policy_does_not_replace_a_chosen_one():
    initial = SetEviction("noeviction", is_initial=True)

    assert [log.restored().apply(initial)["policy"] for log in (Log(), cache())] == ["noeviction", "volatile-first"]


def test_fill_lease_of_a_long_key_counts_several_times():
    log = cache(fill_leases_max=3)
    log.apply(Fill("k" * 2048, "node1", HOUR_MS))

    assert log.restored(fill_leases_max=3).apply(Fill("b", "node1", HOUR_MS))["reason"] == "quota"
    log.apply(Put("k" * 2048, b"1", "node1"))
    assert log.machine.used()["fill_leases_max"] == 0


def random_commit_fields(rng, keys):
    staged, edits = [], []
    for key in keys:
        value = rng.choice([None, KEEP_VALUE, KEEP_VALUE, b"1", b"1", b"1" * rng.randrange(1, 1500)])
        ttl_ms = None if value is None else rng.choice([None, None, KEEP_EXPIRY, 40, HOUR_MS])
        staged.append((key, value, ttl_ms, rng.choice([(), (), ("all",), ("all", key)]), rng.random() < 0.1))
        if value == KEEP_VALUE and rng.random() < 0.4:
            edits.append((key, "list", key, [(0, 0, [b""], [b"job"])]))
    return {"changes": tuple(staged), "edits": tuple(edits), "wall_ms": 1, "claimed": keys[: rng.randrange(2)]}


def random_command(rng, large):
    keys = tuple(rng.sample("abcdefghijklmnopqrstuvwxyz", rng.randint(1, 4)))
    fields, purpose = random_commit_fields(rng, keys), rng.randrange(4)
    if large is not None and rng.random() < 0.6:
        if large.progress.is_decided:
            return SettleLarge()
        return DecideLarge(1, purpose) if large.progress.parts else StagePart(**fields)
    commands = [
        ConditionalWrite((), node="node1", purpose=purpose, **fields),
        Put(keys[0], b"2", "node2", rng.choice([None, HOUR_MS]), is_copy=rng.random() < 0.6),
        FillMany(keys, "node3"),
        Incr(keys[0], 1, "node1"),
        BeginLarge("node1"),
        Invalidate("all"),
        SetEviction(rng.choice([*POLICIES])),
    ]
    return rng.choices(commands, [20, 6, 5, 3, 2, 0.5, 1])[0]


def eviction_order(machine):
    """A reference that sorts all lines."""
    tier_of = {category: number for number, tier in enumerate(machine.store.policy.tiers) for category in tier}
    lines = [line for line in lines_of(machine) if line.category in tier_of]
    return [line.key for line in sorted(lines, key=lambda line: (tier_of[line.category], line.touched, line.key))]


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(1, 30))])
def test_random_commands_evict_in_the_order_of_the_policy_also_after_a_restore(monkeypatch, seed):
    monkeypatch.setattr(large_commits, "SETTLED_PER_ENTRY_MAX", 1)
    rng, limits, compared = random.Random(seed), {"lines_max": 16, "bytes_max": 9000}, 0
    log = cache(**limits)
    for _ in range(700):
        machine, twin = log.machine, log.restored(**limits)
        command = random_command(rng, machine.store.large)
        is_quiet, order = machine.store.large is None and not is_over(machine.store), eviction_order(machine)
        log.time_ms = twin.time_ms = log.time_ms + 1

        assert log.apply(command) == twin.apply(command)

        assert observable(machine) == observable(twin.machine)
        usage = Usage()
        for line in lines_of(machine):
            usage.add(line)
        assert usage == machine.store.lines.usage
        evicted = [each.key for each in log.transitions if each.cause == "evict"]
        if is_quiet and machine.store.protected_usage()[0] < 16 and machine.store.protected_usage()[1] < 9000:
            changed = {each.key for each in log.transitions if each.cause != "evict"}
            assert evicted == [key for key in order if key not in changed][: len(evicted)]
            compared += len(evicted)
    assert compared > 10
