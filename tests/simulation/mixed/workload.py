"""Connects the clients and checks of a mixed seed to its run."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import chain
from typing import TYPE_CHECKING, Any, ClassVar
from unittest.mock import patch

from mufakat_server.raft.group.versions import Versions
from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.cache.replicated import store
from tests.simulation.clients.client import NotDone, Unknown
from tests.simulation.mixed.client import MixedClient
from tests.simulation.mixed.jobs import JobRecord, Worker, check_jobs
from tests.simulation.mixed.locks import LockUser, answers_timed
from tests.simulation.mixed.mix import CHOSEN_POLICIES, CLIENTS, LIMITS, NEWEST, PREVIOUS, RAISED, Mix
from tests.simulation.mixed.replicas import Replicas
from tests.simulation.mixed.value_checker import ValueRecord, check_values
from tests.simulation.mixed.values import ValueUser

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Longest pause of the administrator between two changes.
CHANGE_S = 1.0


class Administrator(MixedClient):
    ACTS: ClassVar = {"change": 1}

    async def prepare(self) -> bool:
        """Sets the first policy and limit. Returns False if it must be repeated."""
        try:
            await self._set_limit(*self.workload.mix.limit)
            if (policy := self.workload.mix.policy) is not None:
                await self._set_policy(policy)
        except NotDone, Unknown:
            return False
        return True

    async def _change(self) -> None:
        await asyncio.sleep(self.random.random() * CHANGE_S)
        if not self.workload.mix.is_changing:
            return
        if self.random.random() < 0.4:
            await self._set_limit(*self.random.choice(LIMITS))
        else:
            await self._set_policy(self.random.choice(CHOSEN_POLICIES))
            self.world.count("mixed: policy changed")

    async def _set_limit(self, name: str, value: int) -> None:
        assert (await self.ask("/admin/limits", {"limits": {name: value}}))["ok"]

    async def _set_policy(self, policy: str) -> None:
        assert (await self.ask("/cache/set_eviction", {"policy": policy}))["ok"]


ROLES: dict[str, type[MixedClient]] = {
    "values": ValueUser,
    "jobs": Worker,
    "locks": LockUser,
    "administrator": Administrator,
}
Probe = tuple[MixedClient, Callable[[], Coroutine[Any, Any, bool]], str]


class Workload:
    def __init__(self, run: Run, mix: Mix) -> None:
        self.run, self.mix = run, mix
        self.values, self.jobs, self.replicas = ValueRecord(), JobRecord(), Replicas(run)
        #: Token of a lock -> when a node could respond to the latest request with this token.
        self.answered_us: dict[bytes, int] = {}
        #: The leader raises the log to this version, as if one member supported no higher one.
        self._version_max = KNOWN if mix.version == NEWEST else FLOOR

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Within this context, the nodes are observed, accept tiny limits and follow the planned log version."""
        known_to_all, limits = Versions._known_to_all, tuple(replace(each, least=1) for each in store.LIMITS)
        with (
            patch.object(Versions, "_known_to_all", lambda each: min(known_to_all(each), self._version_max)),
            patch.object(store, "LIMITS", limits),
            self.replicas.observed(),
            answers_timed(self),
        ):
            yield

    def first_probe(self) -> Probe:
        administrator = Administrator(self, "first administrator")
        return administrator, administrator.prepare, "the policy and the limit are set"

    def begin(self) -> None:
        """Call this at the start of the fault phase."""
        if self.mix.version == RAISED:
            after_us = round(self.mix.raised_after * self.run.plan.duration_s * 1_000_000)
            self.run.world.loop.after(after_us, setattr, self, "_version_max", KNOWN)

    def new_client(self, number: int) -> MixedClient:
        return ROLES[CLIENTS[number]](self, f"{CLIENTS[number]}{number}")

    def last_probes(self) -> list[Probe]:
        worker, reader = Worker(self, "last worker"), ValueUser(self, "last reader")
        return [(worker, worker.read_the_rest, "the jobs are read"), (reader, reader.read_all, "the values are read")]

    def check(self) -> None:
        if self.replicas.version != (FLOOR if self.mix.version == PREVIOUS else KNOWN):
            self.run.fail(f"the log ends with version {self.replicas.version}, but the plan is {self.mix.version}")
        if text := next(chain(check_jobs(self.jobs, self.replicas.evicted), check_values(self.values)), ""):
            self.run.fail(text)
        self._count_invalidations()

    def _count_invalidations(self) -> None:
        """Counts the first invalidation of each value that a client saw, and of each fill that was rejected."""
        record, count = self.values, self.run.world.count
        places = [(place, "value") for place, stored_us in record.stored_us.items() if stored_us < float("inf")]
        places += [((each.key, text), "fill") for text, each in record.values.items() if each.is_rejected]
        for (key, text), what in places:
            reasons = (record.reason(each, key, text) for each in record.invalidations)
            if reason := next(filter(None, reasons), ""):
                count(f"mixed: {reason} of a {what if key == record.values[text].key else 'renamed value'}")
