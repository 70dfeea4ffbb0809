"""One request as an operation sees it: who asks at which node, under which key, and what to do if they go away.

    result = await call.replicate(Release(...))
    machine = await call.linearizable()

An operation does one of four things, and each says what happens when its caller vanishes in any await:

    replicate      the command goes on, whoever waits for it
    linearizable   a read of what is replicated; nothing is left behind
    wait           the service's own (`services/*/node/`): the wait is withdrawn, until that is known
    a local hit    no await at all

Subclasses say how a caller speaks to the node (`services.http`). If it goes away, the coroutine is cancelled.
"""

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, ClassVar

from mufakat_server.common.api_error import bad_request
from mufakat_server.services.replicated.envelope import Command, fingerprint, propose
from mufakat_server.services.replicated.machine import machine_of

if TYPE_CHECKING:
    from mufakat_server.raft.node import RaftNode
    from mufakat_server.services.node.context import NodeContext

#: Events that a caller may let come at one time.
CREDIT_MAX = 1_000_000

_KEY = re.compile(r"[\x20-\x7e]{1,128}")


class Call(ABC):
    """See the module."""

    __slots__ = ("context", "group", "on_undelivered", "undo")

    #: Whether the caller stays connected when this call has ended.
    stays_connected: ClassVar[bool] = False

    def __init__(self, context: "NodeContext", group: str) -> None:
        self.context = context
        #: The group of the operation that is asked; empty where every node has it.
        self.group = group
        #: To be called where the answer does not reach its caller; None where that matters to nobody.
        self.undo: Callable[[], None] | None = None
        #: Told the answer to a command without an idempotency key that comes when this call has been cancelled.
        self.on_undelivered: Callable[[dict[str, Any]], None] | None = None

    @property
    @abstractmethod
    def given_key(self) -> str | None:
        """What was given as idempotency key, whatever it is."""

    @property
    @abstractmethod
    def role(self) -> str | None:
        """The role of the caller's token; None where there is none, or tokens are not in use."""

    @property
    @abstractmethod
    def asked_from(self) -> str | None:
        """The address of the caller."""

    @property
    def accept(self) -> str:
        """Media types that the caller would rather have, as in an `Accept` header; empty: it did not say."""
        return ""

    @abstractmethod
    def has_gone(self) -> bool:
        """Whether the caller is known to have gone, also where the event loop has not come to hear of it."""

    def is_behind_others(self) -> bool:
        """Whether earlier commands of the caller wait for their turn to go into the log."""
        return False

    async def wait_credit(self) -> int:
        """How many events the caller lets come now, one at least. For an operation that goes on and must not take
        more than it can tell."""
        return CREDIT_MAX

    @property
    def kept_for_caller(self) -> dict[type, Any]:
        """What operations keep of the caller for as long as it is connected, by class. By HTTP nobody is."""
        return {}

    def when_gone(self, do: Callable[[], None]) -> None:
        """Call `do` once the caller has gone, also where this call has ended by then.

        Raises:
            ApiError: nobody knows when this one goes.
        """
        raise bad_request("Only a stream can ask this.")

    def check_own_hand(self) -> None:
        """To be called by a GET that has an effect: a foreign page can make a visitor's browser ask it.

        Raises:
            ApiError: 403.
        """
        return None

    @property
    def idempotency_key(self) -> str | None:
        """The key under which this request may be sent again; None where it has none.

        Raises:
            ApiError: 400, it is not one.
        """
        key = self.given_key
        if key is not None and not _KEY.fullmatch(key):
            raise bad_request("Idempotency-Key must be 1 to 128 printable ASCII characters")
        return key

    def node(self, group: str = "") -> "RaftNode":
        """This node's replica of the operation's group, or of another.

        Raises:
            ApiError: 503, its data here is damaged.
        """
        return self.context.nodes[group or self.group]

    def replicate(
        self, command: Command, *, step: int = 0, group: str = ""
    ) -> Coroutine[Any, Any, dict[str, Any]]:
        """To be awaited: the machine's answer to `command`, once a quorum holds it and this node has applied it.
        Where one request takes several commands, `step` numbers them: each is kept under a key of its own.

        Raises:
            NotKnownToAll: see `services.replicated.envelope`.
            RaftError: see `RaftNode.propose`.
            ApiError: 400, the idempotency key is not one.
        """
        return self.replicate_at(self.node(group), command, step=step)

    def replicate_at(
        self, node: "RaftNode", command: Command, asked: Command | None = None, *, step: int = 0
    ) -> Coroutine[Any, Any, dict[str, Any]]:
        """As `replicate`, by that replica. `asked` is what the client asked for, where this try is for less.

        Raises: as `replicate`.
        """
        if self.given_key is None:
            return propose(node, command, on_undelivered=self.on_undelivered)
        key = self.idempotency_key
        if step:
            # No key of a client is like it: those hold nothing that does not print.
            key = f"{key}\0{step}"
        return propose(node, command, key=key, fingerprint=fingerprint(asked or command))

    def replicate_anew(self, command: Command) -> Coroutine[Any, Any, dict[str, Any]]:
        """As `replicate`, for a read that takes a command: without the request's idempotency key, since one that is
        sent again wants the value of that moment, and values would outgrow the table of answers."""
        return propose(self.node(), command)

    async def linearizable(self, group: str = "") -> Any:
        """The service's machine, holding all that was acknowledged before this call. Read it without awaiting.

        Raises:
            RaftError: see `RaftNode.read_index`.
        """
        node = self.node(group)
        await node.read_index()
        return machine_of(node).inner
