"""Tests the rules of atomic commits and pinned (non-evictable) lines that `test_machine_random.py` does not cover."""

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.cache.replicated.commands import KEEP_VALUE, Change, ConditionalWrite, Incr, Put
from mufakat_server.services.cache.replicated.limits import LINE_OVERHEAD_BYTES
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.cache.replicated.tables.scripts import FLUSH, SCRIPTS_BYTES_MAX, Scripts, digest_of
from tests.helpers import count_instructions
from tests.services.cache.tools import Log, copy, observable
from tests.services.log import Log as GroupLog


def pin(key: str, value: bytes = b"1", ttl_ms: int | None = 1_000) -> Change:
    return key, value, ttl_ms, (), True


def put(key: str, value: bytes = b"1", ttl_ms: int | None = None) -> Change:
    return key, value, ttl_ms, (), False


def remove(key: str) -> Change:
    return key, None, None, (), False


def commit(*changes: Change, **versions: int) -> ConditionalWrite:
    return ConditionalWrite(tuple(versions.items()), changes, "node1")


# Atomic changes


def test_result_tells_which_changed_keys_existed():
    log = Log()
    log.apply(commit(put("a"), put("b"), put("c")))

    written = log.apply(commit(remove("b"), remove("gone"), put("d"), b=1, a=1))
    removed = log.apply(commit(remove("c"), a=1))

    assert written == {"ok": True, "version": 2, "state": "M", "found": [True, False, False]}
    assert removed == {"ok": True, "version": 3, "state": "I", "found": [True]}
    assert not log.apply(commit(put("a", b"2"), remove("b"), c=9, b=8, a=1))["ok"]


def test_commit_with_duplicate_keys_is_applied_without_an_error():
    """Proposers never repeat a key, but an exception in the state machine would stop every replica."""
    log = Log()
    odd = [put("a"), remove("a"), pin("a", b"3", -7), pin("a", b"4"), ("b", KEEP_VALUE, None, (), True), put("b")]

    answer = log.apply(ConditionalWrite(*unpack(pack([[("a", 0), ("a", 0)], odd, "node1"]))))

    assert answer["found"] == [False] * 6
    assert (log.machine.store.line("a").value, log.machine.store.line("b").value) == (b"4", b"1")
    assert observable(copy(log.machine)) == observable(log.machine)


# Pinned lines


def test_no_more_than_half_of_the_bytes_can_be_pinned():
    log = Log(CacheMachine(bytes_max=8 * LINE_OVERHEAD_BYTES))
    assert log.apply(commit(*(pin(key, b"1" * 9) for key in "abc")))["ok"]

    refused = log.apply(commit(pin("a", b"1" * LINE_OVERHEAD_BYTES)))

    assert (refused["reason"], refused["limit"]) == ("quota", "bytes_max")
    assert log.apply(commit(put("d", b"1" * LINE_OVERHEAD_BYTES)))["ok"]


def test_limit_below_the_pinned_lines_keeps_them_and_allows_writes():
    """Pinned lines can still be renewed. Unpinned lines evict each other."""
    log = GroupLog("cache")
    log(commit(*(pin(f"p{number}") for number in range(5))))
    log(SetLimits((("lines_max", 2),)))

    assert [log(Put(key, b"1", "node1"))["ok"] for key in "abc"] == [True] * 3
    assert log(commit(pin("p1", ttl_ms=2_000)))["ok"]
    assert log(commit(pin("d")))["reason"] == "quota"
    assert log.machine.inner.store.page("", "", 9) == ["c", "p0", "p1", "p2", "p3", "p4"]
    # Nothing may be due now, or the leader would append entries forever.
    assert log.machine.next_due_ms() > log.time_ms


def test_eviction_cost_is_independent_of_the_number_of_pinned_lines():
    """All pinned lines are older than the evicted line."""

    def cost(pinned: int) -> int:
        log = Log(CacheMachine(lines_max=2 * pinned))
        for start in range(0, pinned, 500):
            log.apply(commit(*(pin(f"p{number}") for number in range(start, min(start + 500, pinned)))))
        for number in range(pinned):
            log.apply(Put(f"l{number:05}", b"1", "node1"))
        taken = count_instructions(lambda: log.apply(Put("new", b"1", "node1")))
        assert [each.key for each in log.transitions if each.cause == "evict"] == ["l00000"]
        return taken

    assert cost(1_000) < 1.1 * cost(50)


# Retried commits


def numbered(number: int, *changes: Change, scripts: tuple[bytes, ...] = (), **versions: int) -> ConditionalWrite:
    return ConditionalWrite(tuple(versions.items()), changes, "node1", "a sender", number, scripts)


def test_retried_commit_is_applied_once():
    log = Log()
    first = log.apply(numbered(1, put("a")))
    log.apply(Incr("a", 1, "node2"))
    again = log.apply(numbered(1, put("a")))

    assert again == {"ok": True, "version": first["version"], "time_ms": first["time_ms"]}
    assert log.machine.store.line("a").value == b"2"


def test_a_commit_that_failed_is_not_applied_later():
    """In the meantime, the sender has run the commands again and sent them with the next commit number."""
    log = Log()
    log.apply(Put("a", b"1", "node2"))
    refused = log.apply(numbered(1, put("a", b"5"), a=0))
    log.apply(commit(remove("a")))

    assert log.apply(numbered(1, put("a", b"5"), a=0)) == refused
    assert log.apply(numbered(2, put("b")))["ok"]
    assert not log.apply(numbered(1, put("a", b"5"), a=0))["ok"]
    assert log.machine.store.line("a") is None


def test_restore_keeps_the_last_commit_of_each_sender_and_all_scripts():
    log = GroupLog("cache")
    log(RaiseVersion(KNOWN))
    told = log(numbered(1, put("a"), scripts=(b"return 1", b"return 2")))
    log = log.restored()

    assert log(numbered(1, put("a")))["version"] == told["version"]
    assert log.machine.inner.store.scripts.get(digest_of(b"return 2")) == b"return 2"
    log(numbered(2, scripts=(FLUSH, b"return 3")))
    assert [["script", b"return 3"]] == list(log.machine.inner.store.scripts.rows())


def test_oldest_script_is_evicted_first():
    scripts = Scripts()
    texts = [b"%d" % number + b" " * (SCRIPTS_BYTES_MAX // 3) for number in range(3)]
    for text in texts:
        scripts.load(text)

    assert [None, *texts[1:]] == [scripts.get(digest_of(text)) for text in texts]
