"""Tests fill leases with random callers on three nodes, with delayed and lost results.

Callers disconnect, fill the key, give the lease up or abandon it. Delays are counted in iterations of the event
loop, so each seed is deterministic.
"""

import asyncio
from collections import Counter
from random import Random
from typing import Any

from mufakat_server.common.system.runtime import Background
from mufakat_server.common.wire import unpack
from mufakat_server.raft.errors import NoLeader, OutcomeUnknown
from mufakat_server.services.base.replicated import cancellations
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.cache.local import filling
from mufakat_server.services.cache.local.filling import FillCoordinator
from mufakat_server.services.cache.replicated.commands import Delete, Invalidate, Put, ReturnLeases
from tests.helpers import eventually
from tests.services.cache.tools import NODES
from tests.services.cluster import Replica, SharedLog
from tests.tiers import seeds

KEYS = ("a", "b")
CALLERS = 150
#: A lease duration that is too long to expire during a run.
LONG_MS = 10_000_000


async def turns(count: int) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


class SlowReplica(Replica):
    """A replica that delays proposals and sometimes fails them."""

    def __init__(self, node_id: str, log: SharedLog, chance: Random) -> None:
        super().__init__(node_id, log)
        self.chance = chance
        self.faults = 0

    async def propose(self, command: bytes, *, is_cleanup: bool = False, **_: Any) -> dict[str, Any]:
        await turns(self.chance.choice((0, 0, 3)))
        if self.chance.random() < 0.03:
            self.faults += 1
            raise NoLeader("none")
        answer = self.log.commit(command)[self.id]
        await turns(self.chance.choice((0, 0, 5)))
        if self.chance.random() < 0.03:
            self.faults += 1
            raise OutcomeUnknown("lost")
        return answer


class WatchedLog(SharedLog):
    """Asserts that `ReturnLeases` never ends a lease that a caller is using."""

    def __init__(self) -> None:
        super().__init__("cache")
        #: Number of callers that have received a lease and are about to use it, by token.
        self.having: Counter[int] = Counter()

    def commit(self, command: bytes) -> dict[str, Any]:
        machine = self.nodes[0].machine.inner
        before = [machine.store.lease_token(key) for key in KEYS]
        answers = super().commit(command)
        if unpack(command)[0] == ReturnLeases.OP:
            for key, token in zip(KEYS, before, strict=True):
                is_kept = machine.store.lease_token(key) == token
                assert token is None or is_kept or not self.having[token], "was given back"
        return answers


class Crowd:
    """The nodes, callers and results of one seed."""

    def __init__(self, seed: int) -> None:
        self.chance = Random(seed)
        self.log = WatchedLog()
        self.background = Background()
        self.nodes = {id: SlowReplica(id, self.log, self.chance) for id in NODES}
        self.lines = {id: FillCoordinator(node, f"{id}:boot", self.background) for id, node in self.nodes.items()}
        self.log.apply(RaiseVersion(KNOWN))
        #: The token and claim of each lease that a caller received, in order.
        self.tokens: list[tuple[int, str]] = []
        self.outcomes: set[str] = set()

    async def caller(self) -> None:
        chance = self.chance
        await turns(chance.randrange(600))
        node, key = chance.choice(NODES), chance.choice(KEYS)
        claim = chance.choice(("", "", "", "c", "d"))
        lease_ms, wait_s = chance.choice((50, 400, LONG_MS)), chance.choice((0, 60))
        read = asyncio.create_task(self.lines[node].read(key, lease_ms=lease_ms, wait_s=wait_s, claim=claim))
        if chance.random() < 0.3:
            await turns(chance.randrange(30))
            read.cancel()
        try:
            answer = await read
        except asyncio.CancelledError:
            self.outcomes.add("gone")
        except NoLeader, OutcomeUnknown:
            self.outcomes.add("error")
        else:
            self.outcomes.add("hit" if answer["hit"] else "filling" if "filling" in answer else "lease")
            if "lease" in answer:
                if chance.random() < 0.2:
                    self.outcomes.add("lost")
                    self.lines[node].undo(key, answer["lease"])
                    return
                self.tokens.append((answer["lease"], claim))
                having = getattr(self.log, "having", Counter())
                having[answer["lease"]] += 1
                await self._use(node, key, answer["lease"])
                having[answer["lease"]] -= 1

    async def _use(self, node: str, key: str, token: int) -> None:
        chance = self.chance
        await turns(chance.randrange(20))
        uses = [
            Put(key, b"1", node, 100, tags=("t",), lease=token),
            Put(key, b"1", node, 100, tags=("t",), lease=token),
            Delete(key, lease=token),
            Delete(key),
        ]
        lease = self.nodes[node].machine.inner.store.fill_lease(key)
        if lease is None or lease.expires_at - self.log.time_ms < LONG_MS // 2:
            # Only short leases may be abandoned. A lease that remains at the end was therefore leaked by a node.
            uses += [Invalidate("t"), None]
        command = chance.choice(uses)
        if command is not None:
            self.log.apply(command)

    async def time(self) -> None:
        """Advances cluster time, also while there are no requests."""
        while True:
            await turns(5)
            self.log.advance(self.chance.randrange(20))


@seeds(2, nightly=18)
async def test_no_caller_waits_forever_and_no_lease_is_duplicated_or_leaked(seed, monkeypatch):
    monkeypatch.setattr(filling, "RETRY_S", 0)
    monkeypatch.setattr(cancellations, "RETRY_S", 0)
    crowd = Crowd(seed)
    time = asyncio.create_task(crowd.time())

    await asyncio.wait_for(asyncio.gather(*(crowd.caller() for _ in range(CALLERS))), 20)
    time.cancel()
    await eventually(lambda: not crowd.background)
    crowd.log.advance(10_000)

    unclaimed = [token for token, claim in crowd.tokens if not claim]
    assert len(set(unclaimed)) == len(unclaimed)
    assert len({token for token, _ in crowd.tokens}) == len(set(crowd.tokens))
    assert crowd.outcomes >= {"gone", "hit", "filling", "lease", "lost"}
    assert sum(node.faults for node in crowd.nodes.values()) > 0
    for lines in crowd.lines.values():
        assert (lines._wait_lists, lines._held_leases, len(lines._to_return), lines.waiting) == ({}, {}, 0, 0)
    machines = [node.machine for node in crowd.nodes.values()]
    assert len({tuple(machine.snapshot()) for machine in machines}) == 1
    assert machines[0].inner.store.statistics().fill_leases == 0
