"""Shows and sets the cache's eviction policy, and reports the eviction of keys that were meant to stay."""

import asyncio
from contextlib import suppress
from typing import Annotated

from msgspec import Meta, Struct

from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.api.answers import Answer, NotKept, done_of
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, WRITE
from mufakat_server.services.base.api.operation import NO_NAMES, Operations, get, post
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import propose

from . import GROUP
from .replica import CacheReplica
from .replicated.commands import SetEviction
from .replicated.eviction import PERMANENT_EVICTED_TOPIC
from .replicated.eviction_policies import PolicyName
from .replicated.machine import CacheMachine
from .replicated.results import SetEvictionResult

#: Interval at which a node of a new cluster checks whether it can set the initial policy.
POLL_S = 0.05

PolicyField = Annotated[PolicyName, Meta(description="what a full cache evicts")]

logger = get_logger("services.cache.eviction")
operations = Operations(GROUP)


class EvictionQuery(Struct, forbid_unknown_fields=True):
    pass


class EvictionBody(Struct, forbid_unknown_fields=True):
    policy: PolicyField


class Eviction(Answer, kw_only=True):
    """The eviction policy in force."""

    policy: PolicyField


class EvictionAndUsage(Eviction, kw_only=True):
    """The eviction policy in force, and the usage of the two limits above which the cache evicts. `chosen` is false
    until an admin sets a policy. `legacy_lines` counts the values from before an upgrade that are no copies, but stay
    evictable until they are written again or an admin sets a policy."""

    chosen: bool
    legacy_lines: int
    lines: int
    lines_max: int
    bytes: int
    bytes_max: int


@operations.answers("cache.eviction", get("/cache/eviction"), names=NO_NAMES, refuses=READ)
async def show_eviction(call: Call[CacheMachine], body: EvictionQuery) -> EvictionAndUsage:
    """Show the eviction policy, and how full the cache is."""
    await call.linearizable()
    store = call.node().machine.inner.store
    used = store.statistics()
    return EvictionAndUsage(
        policy=store.policy.name,
        chosen=store.is_policy_set,
        legacy_lines=store.count_evictable_legacy(),
        lines=used.lines,
        lines_max=store.in_force["lines_max"],
        bytes=used.bytes,
        bytes_max=store.in_force["bytes_max"],
    )


@operations.answers(
    "cache.set_eviction",
    post("/cache/set_eviction"),
    refuses=WRITE,
    right="admin",
    example={"policy": "copies-lru"},
)
async def set_eviction(call: Call[CacheMachine], body: EvictionBody) -> Eviction | NotKept:
    """Set the eviction policy of the whole cache."""
    return done_of(await set_policy(call, body.policy), Eviction)


async def set_policy(call: Call[CacheMachine], name: str) -> SetEvictionResult:
    """Replicates the policy and returns the result. Raises the errors of `Call.replicate`."""
    result = await call.replicate(SetEviction(name))
    if result["ok"]:
        logger.warning("the eviction policy was set", policy=name, asked_from=call.asked_from)
    return result


async def set_initial_policy(context: NodeContext, node: CacheReplica) -> None:
    """Proposes the policy of this node's settings, until the cache has a policy."""
    name = context.settings.cache_initial_eviction
    while name and not node.machine.inner.store.is_policy_set:
        # The group may have no leader yet.
        with suppress(RaftError):
            await propose(node, SetEviction(name, is_initial=True))
        await asyncio.sleep(POLL_S)


def watch_evictions(context: NodeContext, node: CacheReplica) -> None:
    metrics, log = context.metrics, SparseLog(logger)

    def on_permanent_evicted(event: None) -> None:
        # A restarted node evicts the same keys again while it replays its log. They are no new losses.
        if node.is_current:
            metrics.cache_permanent_evicted_total.add()
            log.warning(
                "the full cache evicts keys that are no cached copies",
                advice="raise `bytes_max` or `lines_max`, and run `mufakat cache eviction copies-lru`",
            )

    metrics.cache_eviction_policy.watch(lambda: [((node.machine.inner.store.policy.name,), 1)])
    node.subscribe(PERMANENT_EVICTED_TOPIC, on_permanent_evicted)
