"""Compares the hit ratio of a node's local cache with an ideal LRU cache of the same capacity.

    python -m bench.costs.hit_ratio            (`make bench-hit-ratio`)

A Zipf(1.0) trace over 10,000 keys runs through the real table of locally cached lines, once for each eviction
policy. The table has capacity for 10 % of the keys.
"""

import sys
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable
from itertools import accumulate
from random import Random
from typing import Any

from mufakat_server.common.config import Settings
from mufakat_server.common.metrics import Metrics
from mufakat_server.common.parsers import CACHE_POLICIES
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.local.lines import make_local_lines
from mufakat_server.services.cache.replicated.commands import Fill, Put
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.replicated.machine import ReplicatedMachine

KEYS = 10_000
CAPACITY = KEYS // 10
REQUESTS = 300_000
#: Initial requests that fill the cache and are not counted.
WARM_UP = 30_000
RATIO_MIN = 0.95


class Holder:
    """A fake node that always has a valid read lease."""

    id = "node1"

    def __init__(self) -> None:
        self.machine: Any = ReplicatedMachine(CacheMachine)

    def subscribe(self, topic: str, callback: Callable[[Any], None]) -> Callable[[], None]:
        return lambda: None

    def now_ms(self) -> int:
        return 0

    def cluster_time_ms(self) -> int:
        return 0

    def may_serve_locally(self) -> bool:
        return True

    def removal_unknown_ms(self) -> int:
        return 0


def trace(seed: int = 1, requests: int = REQUESTS) -> list[str]:
    """Returns a trace in which key `n` has a probability proportional to 1 / n."""
    chance = Random(seed)
    sums = list(accumulate(1 / rank for rank in range(1, KEYS + 1)))
    return [f"key-{bisect_left(sums, chance.random() * sums[-1])}" for _ in range(requests)]


def ours(keys: list[str], policy: str) -> float:
    """Returns the hit ratio of a node's local cache."""
    node = Holder()
    for number in range(KEYS):
        node.machine.inner.apply(ApplyContext(2 * number + 1, 0), Put(f"key-{number}", b"1", "node2"))
        node.machine.inner.apply(ApplyContext(2 * number + 2, 0), Fill(f"key-{number}", "node1"))
    held = make_local_lines(Settings(cache_policy=policy, cache_lines_max=CAPACITY))
    coherence = Coherence(node, Metrics(), held=held)
    hits = 0
    for number, key in enumerate(keys):
        if coherence.may_serve(key) is not None:
            hits += number >= WARM_UP
        else:
            line = node.machine.inner.line(key)
            assert line is not None
            coherence.grant(key, line.version)
    return hits / (len(keys) - WARM_UP)


def ideal(keys: list[str]) -> float:
    """Returns the hit ratio of a plain LRU cache."""
    room: OrderedDict[str, None] = OrderedDict()
    hits = 0
    for number, key in enumerate(keys):
        if key in room:
            hits += number >= WARM_UP
            room.move_to_end(key)
        else:
            room[key] = None
            if len(room) > CAPACITY:
                room.popitem(last=False)
    return hits / (len(keys) - WARM_UP)


def main() -> int:
    keys = trace()
    wanted = ideal(keys)
    print(f"Zipf(1.0), {KEYS} keys, capacity {CAPACITY}, {len(keys)} reads")
    print(f"ideal LRU    {wanted:.4f} of the reads are hits; target: at least {RATIO_MIN} of this ratio")
    enough = True
    for policy in CACHE_POLICIES:
        found = ours(keys, policy)
        enough = enough and found / wanted >= RATIO_MIN
        print(f"{policy:12} {found:.4f} of the reads are hits, {found / wanted:.3f} of the ideal ratio")
    return 0 if enough else 1


if __name__ == "__main__":
    sys.exit(main())
