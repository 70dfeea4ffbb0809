"""Makes nodes become sharers and leave again (docs/internals/coherence.md), and counts what they do as sharers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from random import Random
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.runtime.pulse import PULSE_MS
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.local.sharing import Sharing
from mufakat_server.services.cache.local.uses import UseReporter
from mufakat_server.services.cache.replicated import eviction
from mufakat_server.services.cache.replicated.commands import MarkUsed, SetSharing
from tests.simulation.checkers.directory_checker import DirectoryChecker

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: The share of the arbitrary `SetSharing` commands that make a node enter. The policy adds many withdrawals.
ENTERS = 0.7
#: The share of the arbitrary commands that are `MarkUsed`.
MARKS = 0.2


class SharingDriver:
    def __init__(self, run: Run) -> None:
        self._run, self._count = run, run.world.count
        self._random = Random(f"sharing {run.plan.seed}")
        self.checker = DirectoryChecker(run)
        #: True while a scenario chooses the sharers.
        self.is_policy_paused = False

    @contextmanager
    def applied(self) -> Iterator[None]:
        start = Sharing._start
        with ExitStack() as stack:
            stack.enter_context(patch.object(Sharing, "_start", lambda *args: self.is_policy_paused or start(*args)))
            for owner, name, observe in (
                (Sharing, "__init__", self._on_attached),
                (Coherence, "read_shared", self._on_read),
                (Coherence, "_grant_released", lambda line, *_: line and self._count("sharing: hit without a fill")),
                (UseReporter, "_take_keys", lambda keys, _: keys and self._count("mixed: used keys reported")),
                (eviction, "mark_used", lambda *_: self._count("sharing: MarkUsed applied")),
                (ReplicatedMachine, "apply", self.checker.on_applied),
                (ReplicatedMachine, "advance", self.checker.on_applied),
            ):
                stack.enter_context(patch.object(owner, name, _observed(getattr(owner, name), observe)))
            yield

    def _on_attached(self, _: None, __: Sharing, context: NodeContext, node: Any, ___: Any) -> None:
        def on_pulse() -> None:
            if self._run.phase == "faults" and self._random.random() < self._run.plan.sharing_commands:
                context.background.start("an arbitrary command", self._propose_any(node))

        node.on_pulse(on_pulse)

    async def _propose_any(self, node: Any) -> None:
        """Safety must not depend on the policy, so any node may propose these commands at any time."""
        random, keys = self._random, list(self.checker.holders)
        await asyncio.sleep(random.random() * PULSE_MS / 1000)
        if keys and random.random() < MARKS:
            await try_propose(node, MarkUsed(tuple(random.choices(keys, k=3))))
        else:
            await try_propose(node, SetSharing(random.choice(list(self._run.world.nodes)), random.random() < ENTERS))

    def _on_read(self, read: Any, coherence: Coherence, _: object) -> None:
        if read is not None:
            lines, index = read
            what = "several keys" if len(lines) > 1 else "miss" if None in lines.values() else "hit"
            self._count(f"sharing: {what}" + " waited for a release" * (index > coherence._node.released_index()))


async def try_propose(node: Any, command: SetSharing | MarkUsed) -> None:
    if node.machine.has_state:
        with suppress(RaftError):
            await propose(node, command)


def _observed(function: Callable[..., Any], observe: Callable[..., object]) -> Callable[..., Any]:
    """Wraps a function, so that `observe` gets the result and the arguments of each call."""

    def observed(*arguments: Any) -> Any:
        result = function(*arguments)
        observe(result, *arguments)
        return result

    return observed
