"""The child's view of its parent: the socket, and the message of the current job."""

import asyncio
import os
import socket
from collections.abc import Coroutine, Mapping, Set
from pickle import loads
from threading import RLock
from typing import Any

import msgspec

from ..._runtime.awaiting import AwaitCheck
from ..._runtime.tasks import finished
from ..._values.encoding import encode
from ...errors import Unavailable
from ...messages import Message
from ...outcomes import SUCCEEDED
from .frames import LENGTH, Answered, Asked, Failure, Progressed, framed

#: The attributes that a child gets from the message.
_ATTRIBUTES = (
    *("id", "payload", "delivery", "queue", "headers", "group", "keep", "batch", "member", "source", "failure"),
    *("is_suspect", "visibility", "notes", "_sent_s", "_named"),
)


class Parent:
    """Any thread may send. Only one thread at a time may receive."""

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self._reader = connection.makefile("rb")
        self._sending = RLock()
        self._process = os.getpid()

    def send(self, value: object) -> bool:
        """Returns False if the parent has gone, or if the caller is a fork of the child."""
        if self._process != os.getpid():
            return False
        frame = framed(value)
        try:
            with self._sending:
                self._socket.sendall(frame)
        except OSError:
            return False
        return True

    def receive(self) -> bytes:
        """Returns the pickle of the next frame. It is empty if the parent wants the child to exit."""
        try:
            head = self._reader.read(LENGTH.size)
            return self._reader.read(*LENGTH.unpack(head)) if head else b""
        except ConnectionError:
            return b""

    def on_forked(self) -> None:
        """Closes the fork's copy of the socket, because the parent notices a crash by the end of the socket."""
        if (descriptor := self._socket.detach()) >= 0:
            os.close(descriptor)


def job_frame(message: Message[Any]) -> bytes:
    state = {name: getattr(message, name) for name in _ATTRIBUTES}
    return framed((state, message.is_last_attempt, message._addresses))


class ChildMessage(Message[Any]):
    """Has the attributes of the parent's message, and lets that message make all requests.

    It is also the `MessagePortal` of its job. Its coroutines block instead of suspending.
    """

    def __init__(self, parent: Parent, frame: bytes) -> None:
        self.is_held = self._is_cancelled = self._has_ended = self._lost = False
        state, self._is_last_delivery, self._given = loads(frame)
        vars(self).update(state)
        self.outcome = self._returned = None
        self._await_check = AwaitCheck()
        self._parent = parent
        #: Held while a request waits for its answer.
        self._asking = RLock()
        self._is_over = False

    @property
    def is_last_attempt(self) -> bool:
        return self._is_last_delivery

    @property
    def _addresses(self) -> Set[str]:
        given: Set[str] = self._given
        return given

    def is_own_thread(self) -> bool:
        return asyncio._get_running_loop() is not None

    def run[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        return finished(work)

    def on_entered(self) -> None:
        raise RuntimeError("The worker settles the message of a child process, so that needs no `with` block.")

    def ack_fields(self) -> dict[str, Any]:
        return self._result_fields(self._returned) if self.keep else {}

    def close(self, end: dict[str, Any] | Failure) -> None:
        """Refuses later requests from the job's threads, because the socket now belongs to the next job."""
        with self._asking:
            self._is_over = True
        self.outcome = end.outcome if isinstance(end, Failure) else SUCCEEDED

    async def _end(self, operation: str, more: Mapping[str, Any]) -> bool:
        if "then" in more:
            more = {**more, "then": [*map(_encoded, more["then"])]}
        return bool(self._ask("_end", operation, more))

    async def _extend(self, fields: Mapping[str, Any]) -> dict[str, Any]:
        return dict(self._ask("_extend", fields))

    def _report(self, progress: msgspec.Raw) -> None:
        if not self._is_over:
            self._parent.send(Progressed(progress))

    def _ask(self, method: str, *arguments: Any) -> Any:
        with self._asking:
            if self._is_over or not self._parent.send(Asked(method, arguments)):
                raise RuntimeError("Only the job's own process can use its message, and only until the job ends.")
            if not (frame := self._parent.receive()):
                raise Unavailable("The worker has stopped.")
            answer: Answered = loads(frame)
            self._has_ended, self._lost = answer.has_ended, answer.lost
        if answer.error is not None:
            raise answer.error
        return answer.value


def _encoded(draft: Mapping[str, Any]) -> dict[str, Any]:
    """The parent may be unable to import the class of a payload. Its middleware reads only the queue."""
    return {name: value if name == "queue" else msgspec.Raw(encode(value)) for name, value in draft.items()}
