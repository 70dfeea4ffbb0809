"""The way of commands into the log: none is proposed that a member of the group may not know.

The version in force on this node was applied here, so the entry that raised it is committed: it stands before what is
proposed from now on, in the log of every leader that may come. So each member has it before the new command, and was
asked before it.

Every write passes here: nothing is a coroutine of its own that only hands on another.
"""

from collections.abc import Callable, Coroutine
from typing import Any

from raft.errors import NotKnownToAll
from raft.node import RaftNode
from services.replicated.envelope import SHARED_SINCE, Command, encode_command
from services.replicated.versions import newest, since


def propose(
    node: RaftNode,
    command: Command,
    *,
    key: str | None = None,
    fingerprint: bytes | None = None,
    parting: bool = False,
    unheard: Callable[[dict[str, Any]], None] | None = None,
) -> Coroutine[Any, Any, dict[str, Any]]:
    """To be awaited: the answer of the machine to `command`, once it is replicated and applied here. `key` and
    `fingerprint` are of the request that it is for; `parting` and `unheard` as in `RaftNode.propose`.

    Raises:
        NotKnownToAll: not done, since a member of the group may not know such a command yet.
        RaftError: see `RaftNode.propose`.
    """
    version = node.machine.version
    if newest[type(command)] > version and since(command) > version:
        raise NotKnownToAll()
    data = encode_command(command, idempotency_key=key, fingerprint=fingerprint)
    shares = version >= SHARED_SINCE and node.machine.inner.may_share(command)
    return node.propose(data, parting=parting, unheard=unheard, shares=shares)
