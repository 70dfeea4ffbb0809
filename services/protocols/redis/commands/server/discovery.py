"""Implements the commands that Sentinel clients use to find a node: `SENTINEL` and `ROLE`."""

from typing import Any

from ...failover.sentinel import Sentinel, run_id
from ...parts import local_redis
from ...resp.replies import RedisError, Unavailable
from ...session import Session
from ...table import Arguments, connection

#: Every node is a master for some clients and a replica for others, and cannot tell which role a client expects. A
#: client that expects a replica ends its connection name with this text.
REPLICA_SUFFIX = b"mufakat-replica"


@connection("sentinel", -2, is_allowed_in_multi=False)
async def ask_sentinel(session: Session, arguments: Arguments) -> Any:
    sentinel = local_redis(session.call.context).sentinel
    await sentinel.availability.is_complete.wait()
    sentinel.look()
    reply = _sentinel_reply(sentinel, session, arguments)
    # A client that finds no master sends no other command. So only this command can show its failure.
    return Unavailable([reply]) if sentinel.master("", session) is None else reply


def _sentinel_reply(sentinel: Sentinel, session: Session, arguments: Arguments) -> Any:
    subcommand = arguments[1].upper()
    if len(arguments) == 2:
        if subcommand == b"MASTERS":
            return [sentinel.master_row(name, session) for name in sentinel.names if not sentinel.declines(name)]
        if subcommand == b"MYID":
            return run_id(sentinel.node_id)
    elif len(arguments) == 3:
        name = arguments[2].decode("utf-8", "replace")
        if subcommand in (b"GET-MASTER-ADDR-BY-NAME", b"MASTER") and sentinel.declines(name):
            raise RedisError(f"ERR this node is the master of {name}; use another node as the Sentinel")
        if subcommand == b"GET-MASTER-ADDR-BY-NAME":
            master = sentinel.master(name, session)
            return None if master is None else [master.host.encode(), b"%d" % master.port]
        if subcommand == b"MASTER":
            return sentinel.master_row(name, session)
        if subcommand in (b"REPLICAS", b"SLAVES"):
            return sentinel.replica_rows(name, session)
        if subcommand == b"SENTINELS":
            return sentinel.sentinel_rows(name, session)
        if subcommand == b"CKQUORUM":
            if sentinel.master(name, session) is None:
                raise RedisError("NOQUORUM no node is known to be available; try again, or ask another Sentinel")
            return "OK a node is available. Quorum and failover authorization can be reached"
    raise RedisError(
        "ERR SENTINEL supports only GET-MASTER-ADDR-BY-NAME, MASTER, MASTERS, REPLICAS, SENTINELS, CKQUORUM and "
        "MYID; the nodes elect their leader automatically"
    )


@connection("role", 1)
def role(session: Session, arguments: Arguments) -> Any:
    sentinel = local_redis(session.call.context).sentinel
    offset = session.call.node().applied_index()
    if is_master_for(session):
        return [b"master", offset, []]
    master = sentinel.master("", session)
    if master is None:
        return [b"slave", b"", 0, b"connect", offset]
    return [b"slave", master.host.encode(), master.port, b"connected", offset]


def is_master_for(session: Session) -> bool:
    """Returns whether this node reports the role `master` to the client. The role does not restrict any command."""
    return local_redis(session.call.context).sentinel.serves() and not session.name.endswith(REPLICA_SUFFIX)


def replication_of(session: Session) -> dict[str, Any]:
    """Returns the section `Replication` of `INFO`."""
    return {"role": "master" if is_master_for(session) else "slave", "connected_slaves": 0}
