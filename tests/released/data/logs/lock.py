"""Lock workload: few keys and owners, so that requests wait, time out and deadlock."""

from collections.abc import Iterator
from random import Random
from typing import Any, ClassVar

from tests.released.data.logs.workload import Answer, Request, Step, Workload, request


class LockWorkload(Workload):
    LIMITS: ClassVar = {
        "holds_max": (3,),
        "holders_per_key_max": (1, 2),
        "waiters_per_key_max": (1, 2),
        "waiters_max": (3,),
        "listeners_max": (1, 2),
        "bytes_max": (3_000,),
    }

    def __init__(self, random: Random, machine: Any) -> None:
        super().__init__(random, machine)
        self._count = 0
        #: `(key, owner, waiter)` of recent requests that may wait.
        self._waits = [("k0", "o0", "w0")]
        #: `(key, owner, token)` of recent grants.
        self._grants: list[tuple[str, str, int | None]] = [("k0", "o0", None)]

    def next(self) -> Request:
        makers = (self._acquire, self._acquire_many, self._release, self._renew, self._withdraw, self._force_release)
        return self.random.choices(makers, (14, 5, 9, 2, 4, 1))[0]()

    def retry(self, first: Request) -> Request:
        """A retry may arrive at another node, and gets a new waiter id."""
        return Request(first.op, first.fields | self._sender()) if first.fields.get("waiter") else first

    def on_answer(self, asked: Request, answer: Answer) -> None:
        if asked.op not in ("acquire", "acquire_many"):
            return
        fields = asked.fields
        for key, _ in fields.get("locks") or [(fields["key"], None)]:
            if fields.get("waiter"):
                self._waits = [*self._waits[-7:], (key, fields["owner"], fields["waiter"])]
            if answer.get("ok") or answer.get("waiting"):
                self._grants = [*self._grants[-7:], (key, fields["owner"], answer.get("token"))]

    def _key(self) -> str:
        return f"k{self.random.randrange(5)}"

    def _owner(self) -> str:
        return f"o{self.random.randrange(6)}"

    def _sender(self) -> dict[str, str]:
        self._count += 1
        return {"waiter": f"w{self._count}", "node": self.one_of("n1", "n2"), "boot": f"b{self._count // 40}"}

    def _common_fields(self) -> dict[str, Any]:
        wait_ms = self.one_of(0, 0, 300, 4_000, 60_000)
        fields = {"owner": self._owner(), "ttl_ms": self.one_of(None, 500, 3_000, 3_000, 9_000), "wait_ms": wait_ms}
        return fields | self._sender() if wait_ms else fields

    def _acquire(self) -> Request:
        fields = {"key": self._key(), "exclusive": self.chance(2), **self._common_fields()}
        fields["value"] = self.one_of("", "", "address")
        if self.chance(6):
            fields["key"], fields["owner"], _ = self.random.choice(self._waits)
        # Periods and slots mostly use dedicated keys. Otherwise nearly all such requests would conflict.
        if fields["key"] == "k0" or self.chance(20):
            fields["period"] = self.one_of("monday", "monday", "tuesday")
        elif fields["key"] == "k1" or self.chance(20):
            fields |= {"exclusive": False, "slots": self.one_of(3, 3, 3, 2, 5), "take": self.one_of(1, 1, 2)}
        return Request("acquire", fields)

    def _acquire_many(self) -> Request:
        keys = sorted(self.random.sample(range(1, 7), self.one_of(2, 2, 3)))
        locks = [(f"k{key}", not self.chance(3)) for key in keys]
        return request("acquire_many", locks=locks, **self._common_fields())

    def _hold(self) -> dict[str, Any]:
        key, owner, token = self.random.choice(self._grants)
        return {"key": key, "owner": owner, "token": self.one_of(None, token, token, token, 1)}

    def _release(self) -> Request:
        hold = self._hold()
        return request("release", **hold, done=self.chance(2 if hold["key"] == "k0" else 12))

    def _renew(self) -> Request:
        if self.machine.version >= 17 and self.chance(2):
            holds = [(key, owner, token or 1) for key, owner, token in self._grants[-self.one_of(1, 2, 4) :]]
            return request("renew_many", holds=holds, ttl_ms=self.one_of(100, 5_000))
        return request("renew", **self._hold(), ttl_ms=self.one_of(100, 5_000))

    def _force_release(self) -> Request:
        key, owner, token = self.random.choice(self._grants)
        max_token = self.one_of(0, 1, token or 0)
        return request("force_release", key=key, owner=self.one_of(None, owner), max_token=max_token)

    def _withdraw(self) -> Request:
        keep_ms = self.one_of(0, 700)
        if self.chance(6):
            sender = self._sender()
            boot = self.one_of("", sender["boot"])
            return request("drop_waiters", node=sender["node"], boot_kept=boot, keep_ms=keep_ms)
        if self.chance(2):
            return request("cancel_waits", waits=self._waits[-self.one_of(1, 2, 3) :], keep_ms=keep_ms)
        key, owner, waiter = self.random.choice(self._waits)
        return request("cancel_wait", key=key, owner=owner, waiter=waiter)

    def script(self) -> Iterator[Step]:
        yield from _withdrawn_key_by_key()
        yield from _several_and_single()
        yield from _earlier_period()
        yield from _many_expiries()
        yield from _long_line()
        yield from _many_dropped()
        yield from _long_cycle()


def _waiting(key: str, owner: str, **fields: Any) -> Request:
    return request("acquire", key=key, owner=owner, wait_ms=60_000, waiter=owner, node="n1", boot="b0", **fields)


def _waiting_for_both(owner: str, waiter: str, *keys: str) -> Request:
    locks = [(key, True) for key in keys]
    return request("acquire_many", locks=locks, owner=owner, wait_ms=60_000, waiter=waiter, node="n1", boot="b0")


def _withdrawn_key_by_key() -> Iterator[Step]:
    """An owner repeats a granted two-lock request that has been cancelled for only one of the keys."""
    yield _waiting_for_both("o", "first", "a", "b")
    yield request("cancel_wait", key="a", owner="o", waiter="first")
    yield _waiting_for_both("o", "second", "a", "b")
    yield request("cancel_waits", waits=[("b", "o", "first"), ("a", "o", "second")])


def _several_and_single() -> Iterator[Step]:
    """One owner takes two locks one at a time, while another owner waits for both."""
    yield request("acquire", key="c", owner="single", ttl_ms=900)
    yield _waiting_for_both("both", "both", "c", "d")
    yield _waiting("d", "single")
    yield request("release", key="c", owner="single")


def _earlier_period() -> Iterator[Step]:
    """An owner requests an old period after a later period is done."""
    for period in ("2026-01-01", "2026-01-01", "2026-01-02", "2026-01-01"):
        yield request("acquire", key="daily", owner="o", period=period)
        yield request("release", key="daily", owner="o", done=True)


def _many_expiries() -> Iterator[Step]:
    """More holds expire at the same time than one entry can sweep."""
    yield [request("acquire", key="read", owner=f"r{each}", exclusive=False, ttl_ms=1_000) for each in range(1_100)]
    yield _waiting("read", "writer")
    yield 1_000
    yield request("acquire", key="other", owner="o")
    yield from (0, 0)


def _long_line() -> Iterator[Step]:
    """One entry grants, ends or drops hundreds of waiting requests."""
    yield request("acquire", key="line", owner="first", period="monday")
    for each in range(900):
        yield _waiting("line", f"o{each}", exclusive=each == 600, period="monday" if each % 2 else "")
    yield request("release", key="line", owner="first", done=True)
    yield request("drop_waiters", node="n1")
    yield request("force_release", key="line")
    yield 0


def _many_dropped() -> Iterator[Step]:
    """A node restarts with more waiting requests than one entry can drop."""
    yield request("acquire", key="busy", owner="first")
    yield from (_waiting("busy", f"o{each}") for each in range(550))
    yield from [request("drop_waiters", node="n1")] * 2


def _long_cycle() -> Iterator[Step]:
    """Creates a deadlock cycle with more owners than a result can list."""
    yield [request("acquire", key=f"c{each}", owner=f"c{each}") for each in range(40)]
    yield from (_waiting(f"c{(each + 1) % 40}", f"c{each}") for each in range(40))
    yield 60_000
