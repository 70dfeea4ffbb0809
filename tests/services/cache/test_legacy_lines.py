"""Tests in the state machine that a cache which kept `volatile-first` protects new writes after its upgrade."""

from random import Random

import pytest

from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import COPIES_SINCE, DECLARED_COPIES_SINCE, RaiseVersion
from mufakat_server.services.cache.replicated import large_commits
from mufakat_server.services.cache.replicated.admission import Growth
from mufakat_server.services.cache.replicated.commands import (
    KEEP_VALUE,
    BeginLarge,
    ConditionalWrite,
    DecideLarge,
    Delete,
    EditLine,
    Fill,
    Incr,
    MarkUsed,
    Put,
    PutMany,
    SetEviction,
    SettleLarge,
    StagePart,
)
from mufakat_server.services.cache.replicated.eviction import PERMANENT_EVICTED_TOPIC
from mufakat_server.services.cache.replicated.store import TRANSITION_TOPIC
from tests.services.cache.tools import changes, lines_of, observable, redis_set
from tests.services.log import Log

HOUR_MS = 3_600_000
LINES_MAX = 8
#: The log versions through which a cache reaches the new rule: from the release before, or from an older one.
ROUTES = pytest.mark.parametrize("route", [(FLOOR,), ()], ids=["from 0.5.0", "from 0.4.0"])


def old_cache(keys, route=(FLOOR,)):
    """Returns a cache whose lines were written before copies existed."""
    log = Log("cache")
    log(RaiseVersion(COPIES_SINCE - 1))
    log(SetLimits((("lines_max", LINES_MAX),)))
    for key in keys:
        log(Put(key, b"1", "node1", HOUR_MS))
    for version in route:
        log(RaiseVersion(version))
    return log


def state_of(log):
    return observable(log.machine.inner), log.machine.inner.store.policy


def upgrade(log):
    """Raises the version, and checks that the snapshots from before and after that give the same state."""
    twin = log.restored()
    for each in (log, twin):
        each(RaiseVersion(DECLARED_COPIES_SINCE))
    assert state_of(log) == state_of(twin) == state_of(log.restored())


def put_copies(log, keys):
    return all([log(Put(key, b"1", "node1", is_copy=True))["ok"] for key in keys])


def keys_of(log):
    return "".join(sorted(line.key for line in lines_of(log.machine.inner)))


@ROUTES
def test_full_cache_evicts_its_old_lines_for_new_writes_and_protects_these(route):
    log = old_cache("abcdefgh", route)
    upgrade(log)

    for command in (Incr("i", 1, "node1"), Put("j", b"1", "node1", HOUR_MS), redis_set("k"), Incr("h", 1, "node1")):
        assert log(command)["ok"]

    assert put_copies(log, "qrstuvwxyz")
    assert keys_of(log) == "hijkwxyz"


def test_read_keeps_a_legacy_line_longer_but_does_not_protect_it():
    log = old_cache("abcdefgh")
    upgrade(log)
    log(Fill("a", "node2"))
    log(MarkUsed(("b",)))
    log = log.restored()

    put_copies(log, "stuvwx")
    assert keys_of(log) == "abstuvwx"
    put_copies(log, "yz")
    assert keys_of(log) == "stuvwxyz"


def test_reads_of_old_legacy_lines_are_reported():
    log = old_cache("abcdefgh")
    upgrade(log)
    store = log.machine.inner.store

    horizons = store.lines.horizons(store.policy)

    assert [line.key for line in lines_of(log.machine.inner) if line.touched > horizons[line.category]] == ["g", "h"]


def test_legacy_strings_of_redis_without_an_expiry_still_go_last():
    log = old_cache("abcdefgh")
    log(redis_set("a"))
    upgrade(log)

    put_copies(log, "qrstuvwxyz")

    assert keys_of(log) == "atuvwxyz"


def test_eviction_of_a_legacy_line_is_reported():
    log, reports = old_cache("abcdefgh"), []
    upgrade(log)

    for key in "qrstuvwxyz":
        put_copies(log, key)
        reports.append((PERMANENT_EVICTED_TOPIC, None) in log.events)

    assert reports == [True] * 8 + [False] * 2


@ROUTES
def test_lines_that_the_default_policy_protects_stay_protected(route):
    log = old_cache("abcdefg", route)
    upgrade(log)

    put_copies(log, "xyz")

    assert keys_of(log) == "abcdefgz"


def test_policy_that_was_chosen_before_stays():
    log = old_cache("abcdefgh")
    log(SetEviction("volatile-first"))
    upgrade(log)

    log(Incr("i", 1, "node1"))
    put_copies(log, "stuvwxyz")

    assert keys_of(log) == "stuvwxyz"


@pytest.mark.parametrize(
    ("policy", "kept"),
    [("copies-lru", "abcdefgh"), ("volatile-lru", "a"), ("volatile-first", "a"), ("allkeys-lru", "")],
)
def test_policy_that_is_chosen_later_treats_a_legacy_line_like_any_other(policy, kept):
    log = old_cache("abcdefgh")
    log(redis_set("a"))
    upgrade(log)
    log(SetEviction(policy))
    log(SetLimits((("lines_max", 10),)))
    log = log.restored()

    for key in "mnopqrstuvwxyz":
        assert log(Put(key, b"1", "node1", HOUR_MS, is_copy=True))["ok"]

    assert keys_of(log).rstrip("mnopqrstuvwxyz") == kept


@pytest.mark.parametrize("is_decided", [False, True])
def test_large_commit_across_the_upgrade_is_protected_and_counted_once(monkeypatch, is_decided):
    monkeypatch.setattr(large_commits, "SETTLED_PER_ENTRY_MAX", 1)
    log = old_cache("abcdefgh")
    log(BeginLarge("node1"))
    log(StagePart(changes=changes("abc", ttl_ms=HOUR_MS), wall_ms=1))
    growth = log.machine.inner.store.large.progress.growth
    if is_decided:
        log(DecideLarge(1))
    upgrade(log)

    for command in (*[DecideLarge(1)] * (not is_decided), SettleLarge(), SettleLarge()):
        assert log(command)["ok"]

    assert growth == Growth()
    put_copies(log, "stuvwxyz")
    # The entry of the decision has already written the last key.
    assert keys_of(log) == ("abuvwxyz" if is_decided else "abcvwxyz")


def any_command(random, log):
    """Returns a command, the key that it may write, and the kind of line that the manual promises for that key."""
    key, ttl_ms, tags = random.choice("abcdefghijklmn"), random.choice((None, HOUR_MS)), random.choice(((), ("t",)))
    line = log.machine.inner.store.line(key)
    is_copy = log.machine.version >= COPIES_SINCE and random.random() < 0.6
    kind, copies = "copy" if is_copy else "string", (0,) if is_copy else ()
    commands = [
        (Put(key, b"1", "node1", ttl_ms, tags=tags, is_copy=is_copy), kind),
        (PutMany(((key, b"1", ttl_ms, None),), "node1", copies), kind),
        (ConditionalWrite((), changes(key, ttl_ms=ttl_ms), "node1", copies=copies), kind),
        (Incr(key, 1, "node1", ttl_ms), "string"),
        (redis_set(key, ttl_ms=ttl_ms, claimed=() if line else (key,)), "string"),
        (redis_set(key, KEEP_VALUE, ttl_ms), "string"),
        (Fill(key, "node2"), None),
        (MarkUsed((key,)), None),
        (Delete(key), None),
    ]
    if line and log.machine.version >= EditLine.SINCE:
        commands.append((EditLine(key, line.version, "node1", b"2", ttl_ms), "edited"))
    return key, *random.choice(commands)


@pytest.mark.parametrize("seed", [0, 1, 2, 3, *(pytest.param(each, marks=pytest.mark.long) for each in range(4, 40))])
def test_default_evicts_only_declared_copies_and_lines_that_it_could_evict_before(seed):
    random = Random(seed)
    log = old_cache("abcdefgh"[: random.choice((4, 8, 8))], random.choice(((), (FLOOR,), (FLOOR,))))
    store, kinds, evictions = log.machine.inner.store, dict.fromkeys(keys_of(log), "string"), 0

    def step():
        """Applies a command, and returns the kinds of the lines that it has evicted."""
        key, command, kind = any_command(random, log)
        log(command)
        transitions = [each for topic, body in log.events if topic == TRANSITION_TOPIC for each in body]
        if any(each.cause == "write" for each in transitions):
            kinds[key] = kind if kind != "edited" else "copy" if kinds[key] == "copy" else "string"
        return command, [kinds[each.key] for each in transitions if each.cause == "evict"]

    for _ in range(random.choice((0, 30))):
        step()
    unprotected = {line.key for line in lines_of(log.machine.inner) if not store.is_protected(line)}
    upgrade(log)
    kinds |= {key: "legacy" for key in unprotected if kinds[key] != "copy"}
    twin = log.restored()

    for _ in range(150):
        command, evicted = step()
        twin(command)
        evictions += len(evicted)
        assert {*evicted} <= {"copy", "legacy"}
        if random.random() < 0.1:
            assert state_of(log) == state_of(twin)
            twin = twin.restored()

    assert evictions
