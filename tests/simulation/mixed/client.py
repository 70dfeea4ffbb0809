"""Base class of the clients of mixed seeds."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar

from tests.services.protocols.redis.tools import RedisClient as RedisWire
from tests.services.protocols.redis.tools import Refused
from tests.simulation.clients.client import Client, NotDone, Unknown
from tests.simulation.clients.redis_clients import RedisCacheClient

if TYPE_CHECKING:
    from tests.simulation.mixed.workload import Workload

Command = tuple[Any, ...]

#: The error of a late reply (`services.protocols.redis.writes.late_replies`).
EXPIRED = "ERR the command was executed, but"


def is_expired_error(reply: Any) -> bool:
    return isinstance(reply, Refused) and reply.startswith(EXPIRED)


def transaction(*commands: Command) -> list[Command]:
    return [("MULTI",), *commands, ("EXEC",)]


class MixedClient(RedisCacheClient):
    #: Relative frequency of each action.
    ACTS: ClassVar[dict[str, int]]
    DATABASE: ClassVar[int] = 0

    def __init__(self, workload: Workload, name: str) -> None:
        super().__init__(workload.run, name)
        self.workload = workload

    def start(self) -> None:
        Client.start(self)

    async def act(self) -> None:
        (what,) = self.random.choices(tuple(self.ACTS), tuple(self.ACTS.values()))
        await getattr(self, "_" + what)()

    async def _connect(self, node: str) -> RedisWire:
        wire = await super()._connect(node)
        if self.DATABASE:
            try:
                self._check(*await self._hear_all(node, wire, [("SELECT", self.DATABASE)]))
            except NotDone, Unknown:
                wire.writer.transport.abort()
                raise NotDone from None
        return wire

    def _check(self, reply: Any) -> None:
        if isinstance(reply, Refused) and reply.startswith("OOM "):
            self.world.count(f"mixed: OOM under {self.workload.replicas.policy}")
        super()._check(reply)

    async def _call(self, node: str, *commands: Command) -> Any:
        """Sends a pipeline and returns its last reply. Raises `NotDone` or `Unknown` if there is none."""
        *_, reply = await self._hear_all(node, await self._wire_to(node), list(commands))
        if not is_expired_error(reply):
            self._check(reply)
        return reply
