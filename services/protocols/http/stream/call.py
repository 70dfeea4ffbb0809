"""Defines `StreamCall`, through which an operation reaches its request on a stream."""

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, ClassVar, Protocol

from mufakat_server.common.settings.tokens import Token
from mufakat_server.raft.errors import NoLeader, NoQuorum
from mufakat_server.raft.requests.flow_control import ClientQuota
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.parts import Parts
from mufakat_server.services.base.node.response_budget import Reader
from mufakat_server.services.base.replicated.command import Command, ResultT
from mufakat_server.services.base.replicated.machine import MachineT
from mufakat_server.services.base.replicated.replica import Replica

from .frames import StreamRequest
from .outbox import Credit, Outbox


class _Stream(Protocol):
    """The members of `Stream` that a call uses."""

    context: NodeContext
    token: Token | None
    asked_from: str | None
    authority: str
    kept: Parts
    outbox: Outbox

    def is_disconnected(self) -> bool: ...
    def on_disconnect(self, do: Callable[[], None]) -> None: ...
    def quota_of(self, group: str, operation: str) -> ClientQuota: ...
    async def wait_response(self) -> None: ...


class StreamCall(Call[MachineT]):
    """The `Call` for a stream request. It skips the same-origin check, which the WebSocket handshake has done."""

    __slots__ = ("_asked", "_stream", "credit", "has_proposed", "is_over")

    protocol: ClassVar[str] = "stream"
    stays_connected: ClassVar[bool] = True

    def __init__(self, stream: _Stream, group: str, asked: StreamRequest) -> None:
        super().__init__(stream.context, group, stream.token)
        self._stream = stream
        self._asked = asked
        if asked.options.timeout_ms:
            self.deadline_ms = self.context.environment.clock_ms() + asked.options.timeout_ms
        #: Set only for a streaming operation.
        self.credit: Credit | None = None
        #: True if the request has failed or was cancelled.
        self.is_over = False
        #: True if a command was proposed since the last `wait_credit`. Its result may still become events.
        self.has_proposed = False

    @property
    def given_key(self) -> str | None:
        return self._asked.options.idempotency_key

    @property
    def asked_from(self) -> str | None:
        return self._stream.asked_from

    @property
    def authority(self) -> str:
        return self._stream.authority

    @property
    def accept(self) -> str:
        return "application/json"

    def replicate_at(
        self, node: Replica, command: Command[ResultT], asked: Command | None = None, *, step: int = 0
    ) -> Coroutine[Any, Any, ResultT]:
        return self._with_flow_control(node, partial(super().replicate_at, node, command, asked, step=step))

    def replicate_without_key(self, command: Command[ResultT]) -> Coroutine[Any, Any, ResultT]:
        return self._with_flow_control(self.node(), partial(super().replicate_without_key, command))

    def is_disconnected(self) -> bool:
        return self._stream.is_disconnected()

    def is_behind_others(self) -> bool:
        return self._stream.quota_of(self.group, self._asked.operation).has_waiting

    async def wait_credit(self) -> int:
        assert self.credit is not None, "only streaming operations have credit"
        if self.is_over:
            raise refused("cancelled")
        self.has_proposed = False
        count = await self.credit.wait()
        if not count:
            raise refused("stopping")
        return count

    def reader(self) -> Reader:
        return self._stream.outbox.reader

    def small_bytes_max(self) -> int:
        return self._stream.outbox.small_bytes_max

    def has_room(self, size: int) -> bool:
        return self._stream.outbox.has_room(size)

    def reserve_room(self, size: int) -> Coroutine[Any, Any, None]:
        return self._stream.outbox.reserve(size)

    def release_room(self, size: int) -> None:
        self._stream.outbox.release(size)

    async def wait_writable(self) -> None:
        await self._stream.outbox.wait_capacity()

    async def wait_response(self) -> None:
        await self._stream.wait_response()

    @property
    def connection_state(self) -> Parts:
        return self._stream.kept

    def on_disconnect(self, do: Callable[[], None]) -> None:
        self._stream.on_disconnect(do)

    async def _with_flow_control(self, node: Replica, propose: Callable[[], Coroutine[Any, Any, ResultT]]) -> ResultT:
        """Runs `propose` once flow control allows this stream to propose another command."""
        quota = self._stream.quota_of(self.group, self._asked.operation)
        if not quota.try_take_slot():
            extension = node.deadlines.admission(self.deadline_ms)
            await quota.wait_for_slot(memoryview(self._asked.body).nbytes, extension)
        try:
            if self.is_over:
                # The request was cancelled, but its operation is still running. Reject its further commands.
                raise refused("cancelled")
            self.has_proposed = True
            return await propose()
        except (NoLeader, NoQuorum) as error:
            quota.reject_waiting(error)
            raise
        finally:
            quota.leave()
