"""Programs that take exclusive and shared locks, renew them and release them, sometimes too late."""

import asyncio
from collections.abc import Coroutine, Sequence
from typing import Any, NamedTuple
from uuid import uuid4

from bench.users import Address
from tests.chaos.history.recording import Caller, Operation, Recording, closing, nanoseconds, outcome_of
from tests.chaos.protocols import Poster

SLOTS = 2
SHARED_SHARE, RENEWED_SHARE = 0.5, 0.2
#: This share of the holders continues only at about the end of its ttl, as a suspended program would.
LATE_SHARE = 0.02


class Use(NamedTuple):
    """The way in which some programs use their locks."""

    prefix: str
    programs: int
    ttl_s: float
    wait_s: float
    #: The mean time until the holder renews or releases the lock.
    hold_s: float


USES = (
    Use("tried", programs=4, ttl_s=0.5, wait_s=0, hold_s=0.02),
    Use("awaited", programs=4, ttl_s=0.5, wait_s=0.4, hold_s=0.02),
    # These holds outlast an election.
    Use("long", programs=6, ttl_s=6.0, wait_s=0, hold_s=1.5),
)
TRY_PAUSE_SECONDS = 0.03
#: The last holds have expired long before the end of this wait.
LAST_WAIT_SECONDS = 30.0


class LockPrograms:
    def __init__(self, recording: Recording, addresses: Sequence[Address]) -> None:
        self._recording = recording
        self._addresses = addresses
        self._keys: set[str] = set()

    def programs(self) -> list[Coroutine[Any, Any, None]]:
        return [self._keep_locking(use) for use in USES for _ in range(use.programs)]

    async def finish(self) -> None:
        """Takes every lock again. The model lets a hold outlast its ttl, so it would accept one that never ends."""
        caller, use = Caller(self._recording, "http"), USES[0]._replace(wait_s=LAST_WAIT_SECONDS)
        async with closing(Poster(self._addresses)) as poster:
            for key in sorted(self._keys):
                grant = Operation("lock", key, "acquire")
                await _acquire(caller, poster, grant, str(uuid4()), use)
                assert grant.outcome == "ok", f"the lock {key} has not become free"

    async def _keep_locking(self, use: Use) -> None:
        recording, caller = self._recording, Caller(self._recording, "http")
        async with closing(Poster(self._addresses)) as poster:
            while recording.is_running:
                self._keys.add(key := recording.name(use.prefix, SLOTS))
                grant = Operation("lock", key, "acquire", shared=recording.chance.random() < SHARED_SHARE)
                await _acquire(caller, poster, grant, owner := str(uuid4()), use)
                if grant.outcome == "ok":
                    await self._hold(caller, poster, grant, owner, use)
                await recording.pause(TRY_PAUSE_SECONDS)

    async def _hold(self, caller: Caller, poster: Poster, grant: Operation, owner: str, use: Use) -> None:
        chance = self._recording.chance
        hold = {"key": grant.name, "client_id": owner, "token": grant.token}
        while True:
            if chance.random() < LATE_SHARE:
                await asyncio.sleep(use.ttl_s * chance.uniform(0.8, 1.3))
            else:
                await self._recording.pause(use.hold_s)
            if chance.random() >= RENEWED_SHARE:
                break
            renewal = Operation("lock", grant.name, "renew", token=grant.token, lifetime_ns=grant.lifetime_ns)
            async with caller.call(renewal):
                renewal.outcome = outcome_of((await poster.change("/lock/renew", **hold, ttl=use.ttl_s))["ok"])
        async with caller.call(release := Operation("lock", grant.name, "release", token=grant.token)):
            release.outcome = outcome_of((await poster.change("/lock/release", **hold))["ok"])


async def _acquire(caller: Caller, poster: Poster, grant: Operation, owner: str, use: Use) -> None:
    grant.lifetime_ns, grant.has_waiters = nanoseconds(use.ttl_s), use.wait_s > 0
    body = {"key": grant.name, "client_id": owner, "mode": "S" if grant.shared else "X"}
    async with caller.call(grant):
        answer = await poster.change("/lock/acquire", **body, ttl=use.ttl_s, wait=use.wait_s)
        if answer["ok"]:
            grant.outcome, grant.token = "ok", answer["token"]
        else:
            # A retry gets `not_held` if an earlier attempt got a hold that has ended since.
            grant.outcome = "unknown" if answer["reason"] == "not_held" else "refused"
