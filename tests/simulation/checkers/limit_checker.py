"""Checks the delivery limits in both directions, also during faults.

- No limit is exceeded: `LimitsModel` judges each command when the first node applies it.
- No allowed message waits: what the model allows before the next timer must be ready now, and a consumer must be
  awake for it unless none is asleep or the node waits for its turn.

The model uses cluster time, which is never faster than real time. The Raft invariants check that.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from mufakat_server.services.queue.local.parts import local_queues
from mufakat_server.services.queue.replicated.machine import QueueMachine
from tests.services.queue.limits_model import LimitsModel
from tests.simulation.clients.limit_clients import GROUPS, PREFIX, QUEUES

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Without a timer, no message may become allowed within this time.
HORIZON_MS = 3_600_000


class LimitChecker:
    def __init__(self, run: Run) -> None:
        self._run = run
        self._model = LimitsModel(tuple(product(QUEUES, GROUPS)))
        #: The index and part of the last command that the model has seen.
        self._judged = (0, 0)
        #: Node -> its applied index at the last look.
        self._looked: dict[str, int] = {}

    def group_of(self, message: dict[str, Any]) -> str:
        return self._model.scopes_by_id[int(message["msg_id"])][1]

    @contextmanager
    def applied(self) -> Iterator[None]:
        apply = QueueMachine.apply

        def judged(machine: QueueMachine, context: Any, command: Any) -> Any:
            result = apply(machine, context, command)
            if (context.index, context.part) > self._judged:
                self._judged = context.index, context.part
                if violation := self._model.judge(command, result, machine.store):
                    self._run.fail(f"entry {context.index}: {violation}")
            return result

        with patch.object(QueueMachine, "apply", judged):
            yield
        # The later phases of a run lose parts of the log.
        self._model = LimitsModel(())

    def look(self) -> None:
        for node in self._run.world.nodes.values():
            # A starting node has its local state before the context has the replica.
            if node.context is None or (replica := node.context.nodes.get("queue")) is None:
                continue
            index = replica.applier.applied_index
            if replica.machine.has_state and index >= self._judged[0] and self._looked.get(node.name) != index:
                self._looked[node.name] = index
                self._look_at(node.name, replica.machine.inner, local_queues(node.context).wait_lists)

    def _look_at(self, node: str, machine: QueueMachine, wait_lists: Any) -> None:
        now_ms, due_ms = machine.store.time_ms, machine.next_due_ms()
        if due_ms is not None and due_ms <= now_ms:
            return
        for obstacle in self._model.obstacles(machine.store, now_ms):
            self._run.world.count(f"queue: limited by {obstacle}")
        for queue in self._model.allowed(machine.store, now_ms + HORIZON_MS if due_ms is None else due_ms - 1):
            lists = (wait_lists._of_queues.get(queue), wait_lists._of_sets.get(PREFIX))
            attended = wait_lists._claims.keys() | wait_lists.sharing._timers.keys()
            if not machine.has_ready(queue):
                self._run.fail(f"{node}: a message of {queue} is allowed, but neither ready nor awaited by a timer")
            elif any(each and each.asleep for each in lists) and queue not in attended:
                self._run.fail(f"{node}: a message of {queue} is allowed, and its consumers sleep")
