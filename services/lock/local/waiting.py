"""Requests that wait for a lock at this node.

    asked ──in line──> waiting ──told──> answered
      │ ^───told that it is cancelled, or its outcome unknown, as in a snapshot: as long as there is time──┘
      └──the client has gone, its time is over, the node stops──> withdrawn

The rule of the file: a request is told under its own id, by its own node's apply. Whatever ends it without an answer
to its client is withdrawn until that is known (`services.replicated.cancellations`), and a lock that is granted to a
request that is not here any more is given back. To ask again is safe: the machine knows the id.
"""

import asyncio
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from mufakat_server.common.runtime import Background
from mufakat_server.raft.driver import RESTORED_TOPIC
from mufakat_server.raft.errors import NotDone, OutcomeUnknown, RaftError
from mufakat_server.raft.node import CLOSED_TOPIC, RaftNode
from mufakat_server.raft.state_machine import VERSION_0
from mufakat_server.raft.yielding import in_turns
from mufakat_server.services.api.call import Call
from mufakat_server.services.lock.replicated.commands import Acquire, AcquireMany, CancelWait, CancelWaits
from mufakat_server.services.lock.replicated.machine import LockMachine
from mufakat_server.services.lock.replicated.wait_lists import TOLD_TOPIC, Told
from mufakat_server.services.node.leaderless import LEADERLESS_TOPIC
from mufakat_server.services.replicated.cancellations import Cancellations
from mufakat_server.services.replicated.envelope import propose
from mufakat_server.services.replicated.idempotency import CANCELLED
from mufakat_server.services.replicated.machine import machine_of

#: Pause before a request whose outcome is unknown is asked again.
RETRY_S = 0.1
#: A wait is ended by the replicated machine; this node gives it so much longer before it speaks up.
WAIT_GRACE_S = 2.0

CANCELLED_ANSWER = {"ok": False, "reason": CANCELLED}


class Withdrawn(NamedTuple):
    """A request to withdraw. All its keys go into one entry, so a retry never finds a part of its holds."""

    keys: tuple[str, ...]
    owner: str
    waiter: str


def _cancel_all(requests: tuple[Withdrawn, ...]) -> CancelWaits:
    """Names every key: one hold may have ended already, and before version 8 of the log only named holds end."""
    return CancelWaits(tuple((key, each.owner, each.waiter) for each in requests for key in each.keys))


def _cancel_one(request: Withdrawn) -> CancelWait:
    """For a log of version 0, in which each request has one key."""
    return CancelWait(request.keys[0], request.owner, request.waiter)


class Wait:
    """One request: known here for as long as its client may still be answered, between two tries as well."""

    __slots__ = ("command", "outcome")

    def __init__(self, command: Acquire | AcquireMany) -> None:
        self.begin(command)

    def begin(self, command: Acquire | AcquireMany) -> None:
        """Another try: what the one before was told does not count."""
        self.command = command
        self.outcome: asyncio.Future[dict[str, Any]] = asyncio.get_running_loop().create_future()

    def tell(self, answer: dict[str, Any]) -> None:
        if not self.outcome.done():
            self.outcome.set_result(answer)

    def fail(self, error: RaftError) -> bool:
        """False where it has been told already, and its client will be."""
        if self.outcome.done():
            return False
        self.outcome.set_exception(error)
        # A request that is not in line yet may hear of an error from its proposal, and nobody asks here.
        self.outcome.exception()
        return True

    def check_not_failed(self) -> None:
        """Raises: RaftError, with which it was failed."""
        if self.outcome.done():
            self.outcome.result()

    @property
    def told(self) -> dict[str, Any]:
        """What was told beside a try that found no answer: that it is granted, or else nothing that counts."""
        outcome = self.outcome
        if outcome.done() and not outcome.cancelled() and not outcome.exception() and outcome.result()["ok"]:
            return outcome.result()
        return CANCELLED_ANSWER


class LockWaits:
    """All requests that wait for locks at one node.

    Args:
        prefix: begins the ids of this node's requests in this boot.
        background: where tasks that outlive a request are kept.
    """

    def __init__(self, node: RaftNode, prefix: str, background: Background) -> None:
        self._node = node
        self._prefix = prefix
        self._background = background
        self._waits: dict[str, Wait] = {}
        self._withdrawals: Cancellations[Withdrawn] = Cancellations(
            node, _cancel_all, _cancel_one, background, size_of=lambda request: len(request.keys)
        )
        node.subscribe(TOLD_TOPIC, self._on_told)
        node.subscribe(RESTORED_TOPIC, self._on_restored)
        node.subscribe(CLOSED_TOPIC, self._refuse_all)
        node.subscribe(LEADERLESS_TOPIC, self._on_leaderless)

    @property
    def machine(self) -> LockMachine:
        """The locks; another object after a snapshot was installed."""
        machine: LockMachine = self._node.machine.inner
        return machine

    @property
    def waiting(self) -> int:
        """Requests whose clients wait for an answer."""
        return len(self._waits)

    @property
    def withdrawing(self) -> int:
        """Requests whose clients have gone and which are not known to be withdrawn yet."""
        return len(self._withdrawals)

    async def acquire(self, call: Call, command: Acquire | AcquireMany) -> dict[str, Any]:
        """The decision about a request that may wait.

        Raises:
            RaftError: see `RaftNode.propose`. It is withdrawn then, unless it was certainly not done.
        """
        try:
            answer = await self._acquire(call, command)
        except (asyncio.CancelledError, OutcomeUnknown):
            self._withdraw(command)
            raise
        call.undo = partial(self._withdraw, command)
        return answer

    async def _acquire(self, call: Call, asked: Acquire | AcquireMany) -> dict[str, Any]:
        """Ask until there is a decision or the client's time is over."""
        wait = self._waits[asked.waiter] = Wait(asked)
        try:
            return await self._ask_until_decided(call, wait, asked)
        finally:
            del self._waits[asked.waiter]

    async def _ask_until_decided(
        self, call: Call, wait: Wait, asked: Acquire | AcquireMany
    ) -> dict[str, Any]:
        loop = asyncio.get_running_loop()
        until = loop.time() + asked.wait_ms / 1000
        unknown: OutcomeUnknown | None = None
        while True:
            try:
                answer = await self._ask(call, wait, asked)
            except OutcomeUnknown as error:
                unknown, answer = error, wait.told
            except NotDone:
                if unknown is None:
                    raise
                # This try was not carried out, but one before it may have been, or may be in this pause.
                if not wait.told["ok"]:
                    if self._node.closed is not None:
                        raise unknown from None
                    await asyncio.sleep(RETRY_S)
                answer = wait.told
            else:
                unknown = None
            if answer.get("reason") != CANCELLED:
                return answer
            left_ms = round((until - loop.time()) * 1000)
            if left_ms <= 0:
                if unknown is not None:
                    raise unknown
                if isinstance(asked, AcquireMany):
                    return self.machine.refusal_of_all("timeout", asked.locks)
                return self.machine.refusal("timeout", asked.key)
            wait.begin(replace(asked, wait_ms=left_ms))

    async def _ask(self, call: Call, wait: Wait, asked: Acquire | AcquireMany) -> dict[str, Any]:
        """One try: what the client `asked`, with what is left of its time."""
        answer: dict[str, Any] = await call.replicate_at(self._node, wait.command, asked)
        if answer.get("replayed") and self._was_withdrawn(wait.command, answer):
            answer = await propose(self._node, wait.command)
        if answer.get("waiting"):
            return await self._decision(wait)
        # Where this node has closed meanwhile, the request is withdrawn: what it was granted is on its way back.
        wait.check_not_failed()
        answer.pop("waiter", None)
        return answer

    def _was_withdrawn(self, command: Acquire | AcquireMany, answer: dict[str, Any]) -> bool:
        """By the rules of version 0, a request is told again that it was granted the lock, also if an earlier try has
        given that back."""
        if machine_of(self._node).version > VERSION_0 or "token" not in answer:
            return False
        return not self.machine.validate(command.key, answer["token"])["ok"]

    async def _decision(self, wait: Wait) -> dict[str, Any]:
        try:
            async with asyncio.timeout(wait.command.wait_ms / 1000 + WAIT_GRACE_S):
                return await wait.outcome
        except TimeoutError:
            raise OutcomeUnknown("the wait was not decided in time; ask again with the same key") from None

    def _withdraw(self, command: Acquire | AcquireMany) -> None:
        self._withdrawals.add(command.waiter, Withdrawn(command.keys, command.owner, command.waiter))

    def _on_told(self, told: Told) -> None:
        wait = self._waits.get(told.waiter)
        if wait is not None:
            wait.tell(told.answer)
        elif told.answer["ok"] and told.waiter.startswith(self._prefix):
            # Its client had gone before it came into line, or was granted the lock at once.
            keys = tuple(each["key"] for each in told.answer.get("locks", ())) or (told.key,)
            self._withdrawals.add(told.waiter, Withdrawn(keys, told.owner, told.waiter))

    def _on_restored(self, _: Any) -> None:
        """A snapshot stands for the entries that decided some waits: nobody tells of these any more. One of them may
        have been granted."""
        machine = self.machine
        for wait in self._waits.values():
            command = wait.command
            if not machine.is_waiting(command.key, command.owner, command.waiter):
                wait.fail(OutcomeUnknown("the outcome is in a snapshot"))

    def _refuse_all(self, error: RaftError) -> None:
        """This node takes no part: withdraw everything as soon as it can be said, and tell the clients. One that was
        told of its grant in this very turn keeps it."""
        for wait in self._waits.values():
            self._refuse(wait, error)

    def _refuse(self, wait: Wait, error: RaftError) -> None:
        if wait.fail(error):
            self._withdraw(wait.command)

    def _on_leaderless(self, error: RaftError) -> None:
        """The same, a few at a time: this node may be about to take part in an election."""
        self._background.start("refuse waits", self._refuse_in_turns(error))

    async def _refuse_in_turns(self, error: RaftError) -> None:
        async for wait in in_turns(tuple(self._waits.values())):
            self._refuse(wait, error)
