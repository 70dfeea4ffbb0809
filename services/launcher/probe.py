"""What a node says about itself. Nothing here raises because a node is away; that is an answer, too.

A node of another cluster may answer on our ports, so the caller compares the cluster's id.
"""

from msgspec import Struct, ValidationError, convert, field
from msgspec.json import Decoder

from mufakat_server.services.launcher.access import PUBLIC, SILENT, UNTRUSTED, Access, call

#: How long a node may take to answer before it counts as away.
PROBE_TIMEOUT_SECONDS = 2.0


class GroupReport(Struct, frozen=True):
    """The state of one group, as one node sees it."""

    #: "leader", "follower" or "candidate".
    role: str = field(name="role_name", default="")
    term: int = 0
    #: The leader's id, as far as the node knows; None while there is none.
    leader: str | None = None
    #: Entries that it knows to be committed and has not applied.
    lag: int = 0
    commit_index: int = 0
    #: Bytes of the log on the node's disk.
    log_bytes: int = 0
    ready: bool = False
    voters: tuple[str, ...] = ()
    learners: tuple[str, ...] = ()
    #: Of the log: what all members know, and what this node does; 0 where it does not say.
    version: int = 0
    known: int = 0


class Disk(Struct, frozen=True):
    """Of the node's data directory."""

    free_bytes: int


class NodeReport(Struct, frozen=True):
    """What `/status` says, and which node said it. Nodes of earlier releases leave out what has a default."""

    id: str
    #: Id of the cluster; None if the node knows none.
    cluster: str | None = None
    pid: int | None = None
    data_dir: str = ""
    version: str = ""
    #: None if the node does not say.
    authentication: bool | None = None
    disk: Disk | None = None
    #: host:port at which it serves Redis's clients; None if it does not.
    redis: str | None = None
    groups: dict[str, GroupReport] = {}
    #: Why it is not ready, by group; empty if it is ready.
    not_ready: dict[str, str] = {}
    #: What is damaged, by group.
    refused: dict[str, str] = {}
    #: host:port of the members of its groups, by id; None if a member told nobody.
    addresses: dict[str, str | None] = field(name="members", default_factory=dict)


# Many threads read such answers at one time, and msgspec crashes where several are the first to convert to a type.
Decoder(NodeReport)


def ask_health(host: str, port: int) -> tuple[str, str | None] | str:
    """The ids of the node there and of its cluster, which it tells everybody, also without TLS; else why it says
    nothing, in words."""
    status, answer = call((host, port), "/health", timeout_seconds=PROBE_TIMEOUT_SECONDS)
    if status == SILENT:
        return "does not answer"
    if status != 200 or not answer:
        return f"answers {status} to /health: another program, or another version of mufakat"
    return str(answer.get("id", "")), answer.get("cluster") or None


def of_cluster(id: str | None) -> str:
    """The cluster that a node names, in words."""
    return f"the cluster {id}" if id else "a cluster without an id"


def ask_status(host: str, port: int, access: Access = PUBLIC) -> NodeReport | str:
    """What the node there says about itself; else why it says nothing, in words."""
    status, answer = call((host, port), "/status", access=access, timeout_seconds=PROBE_TIMEOUT_SECONDS)
    if status == SILENT:
        return "does not answer"
    if status == UNTRUSTED:
        return "has a certificate that is not trusted here: MUFAKAT_TLS_CA names who is"
    if status in (401, 403):
        return "does not know the admin token of this cluster"
    if status != 200 or "groups" not in answer:
        return f"answers {status} to /status: another program, or another version of mufakat"
    try:
        return convert(answer, NodeReport)
    except ValidationError:
        return "answers what cannot be read to /status: another version of mufakat"
