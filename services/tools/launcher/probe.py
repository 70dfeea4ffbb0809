"""Fetches `/health` and `/status` from a node. If the node is unreachable, the result is an error text.

A node of another cluster may listen on the same port, so the caller must check the cluster id.
"""

from msgspec import Struct, ValidationError, convert, field
from msgspec.json import Decoder

from mufakat_cli.too_new import too_new_groups

from .access import NO_RESPONSE, PUBLIC, UNTRUSTED, Access, call

#: A node that does not respond within this time counts as unreachable.
PROBE_TIMEOUT_SECONDS = 2.0
#: The same for nodes that are known to be starting or ready. On an overloaded host, they need seconds to respond.
SLOW_PROBE_TIMEOUT_SECONDS = 20.0


class GroupReport(Struct, frozen=True):
    """The state of one group, as one node reports it."""

    #: "leader", "follower" or "candidate".
    role: str = field(name="role_name", default="")
    term: int = 0
    #: The leader's id, if the node knows a leader.
    leader: str | None = None
    #: Number of committed entries that the node has not applied yet.
    lag: int = 0
    commit_index: int = 0
    snapshot_index: int = 0
    #: Size of the Raft log on disk.
    log_bytes: int = 0
    ready: bool = False
    voters: tuple[str, ...] = ()
    learners: tuple[str, ...] = ()
    #: The log version selects the rules for applying Raft entries. `version` is the one that the group uses, and
    #: `known` is the highest one that this node supports. Each is 0 if the node does not report it.
    version: int = 0
    known: int = 0


class Disk(Struct, frozen=True):
    """The file system of the node's data directory."""

    free_bytes: int


class NodeReport(Struct, frozen=True):
    """The response of `/status`. Nodes of older releases may omit the fields that have a default."""

    id: str
    #: The cluster id, if the node has one.
    cluster: str | None = None
    pid: int | None = None
    data_dir: str = ""
    version: str = ""
    authentication: bool | None = None
    disk: Disk | None = None
    #: host:port of the Redis listener, if it is enabled.
    redis: str | None = None
    #: Why the Redis listener is off although it is enabled, with advice.
    redis_problem: str | None = None
    token_file_problem: str | None = None
    groups: dict[str, GroupReport] = {}
    #: The reasons why the node is not ready, by group. Empty if the node is ready.
    not_ready: dict[str, str] = {}
    #: The groups whose data the node rejects as damaged, each with a description of the damage.
    refused: dict[str, str] = {}
    #: By group: the newer release that its data needs. Use the property `needed_releases`, as older nodes omit this.
    too_new: dict[str, str] = {}
    #: host:port of each member of the node's groups, by id, if the address is known.
    addresses: dict[str, str | None] = field(name="members", default_factory=dict)

    @property
    def needed_releases(self) -> dict[str, str]:
        """The release to install for each group whose data is too new for the node."""
        return too_new_groups(self.too_new, self.not_ready)


# Build the decoder at import, because msgspec crashes if several threads first use a type at the same time.
Decoder(NodeReport)


def ask_health(host: str, port: int, timeout_seconds: float = PROBE_TIMEOUT_SECONDS) -> tuple[str, str | None] | str:
    """Returns the node id and cluster id from `/health`, or an error text. Needs neither a token nor TLS."""
    status, answer = call((host, port), "/health", timeout_seconds=timeout_seconds)
    if status == NO_RESPONSE:
        return "does not answer"
    if status != 200 or not answer:
        return f"returns {status} for /health: it is another program, or another version of mufakat"
    return str(answer.get("id", "")), answer.get("cluster") or None


def of_cluster(id: str | None) -> str:
    return f"the cluster {id}" if id else "a cluster without an id"


def ask_status(
    host: str, port: int, access: Access = PUBLIC, timeout_seconds: float = PROBE_TIMEOUT_SECONDS
) -> NodeReport | str:
    """Returns the node's `/status`, or an error text."""
    status, answer = call((host, port), "/status", access=access, timeout_seconds=timeout_seconds)
    if status == NO_RESPONSE:
        return "does not answer"
    if status == UNTRUSTED:
        return "has a certificate that is not trusted here: set MUFAKAT_TLS_CA to its CA file"
    if status in (401, 403):
        return "rejects the admin token of this cluster"
    if status != 200 or "groups" not in answer:
        return f"returns {status} for /status: it is another program, or another version of mufakat"
    try:
        return convert(answer, NodeReport)
    except ValidationError:
        return "sends an unreadable /status response: it runs another version of mufakat"
