"""Defines the settings of a node, which are read once at startup from `MUFAKAT_*` variables and flags.

Each setting is a field of `Settings` with a default, a description, a parser and bounds. The module `loading`
reads and validates the values.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, fields

from .parsers import (
    CACHE_POLICIES,
    GROUPS,
    LOG_FORMATS,
    LOG_LEVELS,
    Address,
    join_address,
    parse_absolute_path,
    parse_address,
    parse_choice,
    parse_cluster,
    parse_cluster_id,
    parse_folder,
    parse_groups,
    parse_host,
    parse_list,
    parse_node_id,
    parse_output_file,
    parse_site,
)
from .parsers import Setting as Setting
from .parsers import SettingsError as SettingsError
from .parsers import setting as _setting
from .tokens import ROLES, Token, parse_roles, parse_tokens
from .variable_names import VARIABLE_PREFIX

#: By default, the peer port of every node is its client port plus this offset.
PEER_PORT_OFFSET = 10_000

#: Replaced by the node id in certificate and key paths, so that all nodes can use the same settings.
NODE_PLACEHOLDER = "{node}"

#: If a setting of the cache (left) is not given but the general one (right) is, the cache uses the general one.
CACHE_FALLBACKS = {
    "cache_key_bytes_max": "name_bytes_max",
    "cache_value_bytes_max": "value_bytes_max",
    "cache_command_bytes_max": "body_bytes_max",
}

CLUSTER_SECRET_LENGTH_MIN = 16

#: The shortest read lease of the cache.
LEASE_MS_MIN = 100

#: By default, the audit log is `<log_file>.audit`. Without a log file, it is `<data_dir>/audit.log`.
AUDIT_SUFFIX, AUDIT_NAME = ".audit", "audit.log"


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The settings of a node. Durations are in milliseconds of the node's own clock, and sizes are in bytes."""

    node_id: str = _setting("node1", "The name of this node in the cluster.", parse_node_id)
    groups: tuple[str, ...] = _setting(
        GROUPS, "The Raft groups that this node hosts, separated by commas.", parse_groups
    )
    cluster: Mapping[str, Address] = _setting(
        {},
        "All nodes of these groups, including this node, with their client ports: node1=host:port,node2=... Empty: "
        "a single node, by default on port 8000.",
        parse_cluster,
    )
    join: bool = _setting(
        False, "If true, this node joins an existing cluster and never starts a new one (`mufakat member add`)."
    )
    join_as: tuple[str, int] | None = _setting(
        None,
        "This node's client address as host:port. If its data directory is empty, the node adds itself to the "
        "cluster with this address. MUFAKAT_CLUSTER need not list the node.",
        parse_address,
    )
    bootstrap: str = _setting(
        "all",
        "When empty nodes create a new group. all: if all nodes of MUFAKAT_CLUSTER and MUFAKAT_ADDED_NODES reply "
        "that they are empty. majority: if most nodes of MUFAKAT_CLUSTER do, although a silent one may have data. "
        "backup: never; they wait for `mufakat restore`.",
        parse_choice("majority", "all", "backup"),
    )
    added_nodes: Mapping[str, Address] = _setting(
        {},
        "Nodes that were added to the initial members: node4=host:port,... A new group is created only when they "
        "also reply that they are empty.",
        parse_cluster,
    )
    node_count: int = _setting(
        0,
        "Set by the Kubernetes manifests to the number of pods. Nodes of MUFAKAT_ADDED_NODES beyond this total need "
        "not reply, but their data still prevents a new group. 0: all listed nodes must reply.",
        bounds=(0, 1_000),
    )
    replace_empty: bool = _setting(
        False,
        "If true on all nodes, a member that returns with an empty or reverted disk is removed and added again "
        "automatically, provided that all other voters respond.",
    )
    listen_host: str = _setting(
        "127.0.0.1",
        "Address to listen on for clients. An address other than loopback needs tokens or MUFAKAT_ALLOW_ANONYMOUS.",
        parse_host,
    )
    client_port: int = _setting(0, "Port for clients. 0: this node's port in MUFAKAT_CLUSTER.", bounds=(0, 65_535))
    peer_listen_host: str = _setting("", "Address to listen on for other nodes. Empty: listen_host.", parse_host)
    peer_port: int = _setting(
        0,
        "Port to listen on for other nodes. 0: this node's port in MUFAKAT_CLUSTER + MUFAKAT_PEER_PORT_OFFSET, which "
        "is the port that other nodes connect to.",
        bounds=(0, 65_535),
    )
    peer_port_offset: int = _setting(
        PEER_PORT_OFFSET,
        "Added to a node's client port to get its peer port. It must be the same on all nodes.",
        bounds=(-65_534, 65_534),
    )
    redis_port: int = _setting(
        0, "Port for Redis clients on listen_host, if the node hosts the cache. 0: disabled.", bounds=(0, 65_535)
    )
    redis_port_busy: int = _setting(
        0,
        "Set by `mufakat up` to this node's Redis port if that port is in use. The node reports it as a warning.",
        bounds=(0, 65_535),
    )
    redis_site: Mapping[str, Address] = _setting(
        {},
        "Addresses at which Redis clients reach the cache nodes: cache1=host:port,... Empty: only this node, at the "
        "address that the client used.",
        parse_cluster,
    )
    site: Mapping[str, tuple[str, ...]] = _setting(
        {},
        "Client addresses of each group, which the node advertises to clients: lock=host:port,host:port;queue=... "
        "If all are on 127.0.0.1 or 0.0.0.0, a client gets the host that it has used. Empty: the other groups are "
        "unknown.",
        parse_site,
    )
    site_internal: Mapping[str, tuple[str, ...]] = _setting(
        {},
        "Replaces MUFAKAT_SITE for nodes and clients inside a container network. Redis clients there get the hosts "
        "in MUFAKAT_CLUSTER with MUFAKAT_REDIS_PORT.",
        parse_site,
    )
    site_nodes: Mapping[str, Address] = _setting(
        {},
        "Addresses at which this node reaches the nodes of other groups: queue1=host:port,... This node relays "
        "client streams to them, so the web page needs only one open port.",
        parse_cluster,
    )
    cluster_secret: str = _setting(
        "",
        f"Shared secret that authenticates the nodes, at least {CLUSTER_SECRET_LENGTH_MIN} characters. Required with "
        "more than one node.",
        secret=True,
    )
    cluster_secret_accepted: str = _setting(
        "",
        "A second cluster secret, which this node accepts but does not present. It lets you change the secret node "
        "by node.",
        secret=True,
    )
    cluster_id: str = _setting(
        "",
        "The id of the cluster. Nodes with another id are rejected. Empty: taken from the data directory, or from "
        "the leader that admits this node.",
        parse_cluster_id,
    )
    cluster_id_file: str = _setting(
        "",
        "File that all nodes share. Nodes without a cluster id report the id in it to clients, and create the file "
        "with a random id if it is missing. Next to it, the leaders list the members that have data.",
        parse_absolute_path,
    )
    data_dir: str = _setting("", "Directory for Raft logs and snapshots. Empty: .mufakat/<node_id>.", parse_folder)
    heartbeat_ms: int = _setting(50, "Interval between the leader's heartbeats.", bounds=(5, 10_000))
    election_timeout_min_ms: int = _setting(
        # The lower bound of the adaptive timeout. It must cover the first pauses, before a node has adapted.
        600,
        "Minimum time without a heartbeat before an election. If you set only the maximum, the default is 400.",
        bounds=(20, 60_000),
    )
    election_timeout_max_ms: int = _setting(
        800, "Maximum time without a heartbeat before an election.", bounds=(21, 120_000)
    )
    election_timeout_limit_ms: int = _setting(
        5_000,
        "On a busy host, the election timeout grows up to this value. If you set the minimum or the maximum, the "
        "default is 0: no growth.",
        bounds=(0, 120_000),
    )
    sick_delay_ms: int = _setting(
        25,
        "A node is sick if its round trips or disk writes take this much longer than three times those of its peers. "
        "Raise it on all nodes if one node is far away on purpose.",
        bounds=(5, 600_000),
    )
    sick_leader_transfer: bool = _setting(True, "If true, a sick leader transfers its leadership to a healthy node.")
    request_timeout_ms: int = _setting(
        1_800, "Timeout of a request, without its `wait`. See request_timeout_limit_ms.", bounds=(50, 600_000)
    )
    leader_wait_ms: int = _setting(
        1_500, "Time that a request waits for a leader. See request_timeout_limit_ms.", bounds=(0, 600_000)
    )
    request_timeout_limit_ms: int = _setting(
        30_000,
        "While the log makes progress, Redis commands and requests with a deadline may wait this long. If you set "
        "request_timeout_ms or leader_wait_ms, the default is 0: no longer wait.",
        bounds=(0, 600_000),
    )
    body_bytes_max: int = _setting(
        1_310_720,
        "Maximum size of a request body. SQS sends, cache writes and `mget` have their own limits.",
        bounds=(1_024, 4 << 20),
    )
    value_bytes_max: int = _setting(
        1_048_576,
        "Maximum size of a message payload, as JSON. Cache values have their own limit.",
        bounds=(1, 4 << 20),
    )
    connections_max: int = _setting(
        10_000,
        "Maximum number of client connections, reduced if the limit of open files is lower. Further connections are "
        "rejected, except for health checks and scrapes.",
        bounds=(1, 1_000_000),
    )
    connections_per_address_max: int = _setting(
        8_000,
        "Maximum client connections per address (IPv6: per /64). Clients behind a proxy share its address.",
        bounds=(1, 1_000_000),
    )
    header_timeout_ms: int = _setting(
        10_000, "Maximum time from connecting to the end of the first request's headers.", bounds=(100, 600_000)
    )
    idle_timeout_ms: int = _setting(
        75_000,
        "Maximum time from a response to the end of the next request's headers. Keep it longer than the idle "
        "timeout of any proxy.",
        bounds=(100, 86_400_000),
    )
    body_timeout_ms: int = _setting(
        20_000,
        "Time window in which a client must send a body, or read a response, at body_bytes_per_second_min.",
        bounds=(100, 600_000),
    )
    body_bytes_per_second_min: int = _setting(
        4_096, "Minimum transfer rate of a client, averaged over body_timeout_ms.", bounds=(1, 1 << 30)
    )
    name_bytes_max: int = _setting(256, "Maximum length of a name, in UTF-8 bytes.", bounds=(16, 4_096))
    proposals_max: int = _setting(10_000, "Maximum pending commands per group on this node.", bounds=(1, 1_000_000))
    proposals_bytes_max: int = _setting(
        64 << 20, "Maximum memory for the pending commands of a group.", bounds=(1 << 20, 1 << 40)
    )
    watchers_max: int = _setting(
        20_000,
        "Maximum cache watchers on this node, and the same number of lock watchers. A watcher counts once more for "
        "each KiB of its key or prefix.",
        bounds=(1, 1_000_000),
    )
    watch_bytes_max: int = _setting(
        64 << 20,
        "Maximum memory for the unread changes of all cache watchers, and the same for lock watchers. Above it, the "
        "slowest watchers skip changes.",
        bounds=(4_096, 1 << 40),
    )
    waiter_gone_ms: int = _setting(
        2_000,
        "If a node is silent for this long, the leader cancels the lock waits of that node's clients.",
        bounds=(100, 600_000),
    )
    log_level: str = _setting("info", f"Minimum log level: {', '.join(LOG_LEVELS)}.", parse_choice(*LOG_LEVELS))
    log_format: str = _setting(
        "auto", "json, text, or auto (text on a terminal, otherwise JSON lines).", parse_choice(*LOG_FORMATS)
    )
    log_file: str = _setting("", "File to log to instead of stderr. Its directory must exist.", parse_output_file)
    log_file_bytes_max: int = _setting(
        16 << 20,
        "Size at which the log file or the audit log is renamed to FILE.1, replacing the previous FILE.1.",
        bounds=(4_096, 1 << 40),
    )
    audit_file: str = _setting(
        "",
        "File for the audit log. Empty: FILE.audit for the log file FILE, or else audit.log in data_dir.",
        parse_output_file,
    )
    auth_tokens: tuple[Token, ...] = _setting(
        (),
        "Access tokens as role:token,... with the roles reader, client and admin. A token may also look like "
        "`role name=NAME prefix=PREFIX token=TOKEN`. Without tokens or a token file, authentication is off.",
        parse_tokens,
        secret=True,
    )
    auth_tokens_file: str = _setting(
        "",
        "File with further access tokens, one per line. The node applies changes without a restart.",
        parse_absolute_path,
    )
    allow_anonymous: bool = _setting(
        False,
        "If true, a node without tokens may listen on an address other than loopback. Everyone who reaches it has "
        "full access. A node with tokens or a token file ignores this setting.",
    )
    tls_cert: str = _setting(
        "",
        "PEM file with this node's certificate chain for clients. Setting it enables HTTPS. In certificate and key "
        f"paths, {NODE_PLACEHOLDER} is replaced by the node id.",
        parse_absolute_path,
    )
    tls_key: str = _setting("", "File with the private key of tls_cert.", parse_absolute_path)
    tls_ca: str = _setting(
        "",
        "File with the CA certificates that nodes and the CLI use to verify tls_cert. Empty: the system's trust "
        "store.",
        parse_absolute_path,
    )
    peer_tls_cert: str = _setting(
        "",
        "File with this node's certificate for connections between nodes. It must contain the node id as a name. "
        "Setting it enables mutual TLS.",
        parse_absolute_path,
    )
    peer_tls_key: str = _setting("", "File with the private key of peer_tls_cert.", parse_absolute_path)
    peer_tls_ca: str = _setting(
        "", "File with the CA certificates for peer_tls_cert. No other CA is accepted.", parse_absolute_path
    )
    tls_optional: bool = _setting(
        False, "If true, the node also accepts and makes connections without TLS. Use it while migrating to TLS."
    )
    allowed_hosts: tuple[str, ...] = _setting(
        (),
        "Additional host names that browsers and clients may use for this node, separated by commas. Web pages from "
        "any port of these names may send requests.",
        lambda text: tuple(map(parse_host, parse_list(text))),
    )
    allow_partitions: bool = _setting(
        False,
        "If true, an admin can cut this node off from its peers (`mufakat partition`). Use it for tests only. With "
        "`mufakat up` and the single-host Compose files, the default is true while the client ports are on loopback.",
    )
    cache_lease_ms: int = _setting(
        600,
        "Duration of the read leases that this node grants as the cache leader. If not set, they are shorter "
        "while all nodes reply quickly. Nodes may use different values.",
        bounds=(LEASE_MS_MIN, 60_000),
    )
    cache_lease_drift_percent: int = _setting(
        5,
        "Margin for clock errors that the cache leader adds to a read lease, in percent of MUFAKAT_CACHE_LEASE_MS. "
        "With the default heartbeat, the margin is at least 70 ms.",
        bounds=(0, 50),
    )
    cache_policy: str = _setting(
        "lru",
        "Eviction policy for the cache lines in this node's memory: lru (least recently used) or w-tinylfu (least "
        "frequently used; not on Python 3.15).",
        parse_choice(*CACHE_POLICIES),
    )
    cache_initial_eviction: str = _setting(
        "",
        "What a full cache evicts: copies-lru (the default), noeviction, volatile-first, volatile-lru or "
        "allkeys-lru. It applies only if the cluster's policy was never set.",
        parse_choice("copies-lru", "volatile-first", "noeviction", "volatile-lru", "allkeys-lru"),
    )
    cache_lines_max: int = _setting(
        100_000,
        "Maximum number of cache lines that this node serves from memory. If not set, a busy node serves all lines.",
        bounds=(1, 100_000_000),
    )
    cache_lines_bytes_max: int = _setting(
        128 << 20,
        "Maximum total size of locally cached lines (keys, values and responses). A larger line is not cached.",
        bounds=(1_024, 1 << 40),
    )
    cache_sharing_reads_min: int = _setting(
        200,
        "This node shares every cache line once this many read requests in one second have needed the leader. "
        "0: it never does.",
        bounds=(0, 1_000_000),
    )
    cache_key_bytes_max: int = _setting(
        16 << 10,
        "Maximum length of a cache key. If only MUFAKAT_NAME_BYTES_MAX is set, that applies.",
        bounds=(16, 64 << 10),
    )
    cache_value_bytes_max: int = _setting(
        32 << 20,
        "Maximum size of a cache value, an element or a published message. If only MUFAKAT_VALUE_BYTES_MAX is set, "
        "that applies.",
        bounds=(1, 64 << 20),
    )
    cache_command_bytes_max: int = _setting(
        256 << 20,
        "Maximum size of a cache command, transaction or script. If only MUFAKAT_BODY_BYTES_MAX is set, that "
        "applies.",
        bounds=(1_024, 1 << 30),
    )
    cache_items_max: int = _setting(
        1_000_000, "Maximum keys or elements of a Redis command, transaction or script.", bounds=(100, 100_000_000)
    )
    cache_script_ms_max: int = _setting(60_000, "Maximum running time of a Redis script.", bounds=(10, 3_600_000))
    cache_script_roles: tuple[str, ...] = _setting(
        ROLES,
        "The roles that may run and load Redis scripts. none: scripts are off, also without authentication.",
        parse_roles,
    )
    cache_patterns_max: int = _setting(
        20_000, "Maximum patterns to which one Redis client subscribes.", bounds=(1, 1_000_000)
    )
    snapshot_entries: int = _setting(
        100_000,
        "A snapshot is taken after this many log entries. If not set, the number grows with a large state.",
        bounds=(10, 100_000_000),
    )
    snapshot_bytes: int = _setting(
        64 << 20,
        "A snapshot is taken after this many bytes of log. If not set, the number grows with a large state.",
        bounds=(4_096, 1 << 40),
    )
    log_retained_bytes_max: int = _setting(
        32 << 20,
        "Maximum bytes of log that are kept after a snapshot, for followers that lag slightly.",
        bounds=(0, 1 << 40),
    )
    catch_up_bytes_max: int = _setting(
        128 << 20,
        "Bytes of log that a leader keeps for a follower that is catching up, at least twice the bytes between two "
        "snapshots. The leader throttles writers before this limit is reached.",
        bounds=(16 << 20, 1 << 40),
    )
    wal_segment_bytes: int = _setting(64 << 20, "Size of one segment file of the Raft log.", bounds=(4_096, 1 << 32))
    memory_limit_bytes: int = _setting(
        0,
        "The data stops growing before the process uses this much memory. 0: the limit of its container or systemd "
        "unit. Only on Linux. Below 80 MiB, the node logs a warning, and `mufakat serve --check` fails.",
        bounds=(0, 1 << 50),
    )
    backup_age_hours_max: int = _setting(
        0, "An alert fires if a group's last backup is older than this. 0: no alert.", bounds=(0, 100_000)
    )
    #: True if MUFAKAT_CLUSTER does not list this node, so that only MUFAKAT_JOIN_AS has added it to `cluster`.
    is_added: bool = False
    #: The host's address for the client ports: `listen_host`, or the address on which Compose publishes them.
    exposed_host: str = ""
    #: The fields that a variable or a flag has set, even to their default.
    given: frozenset[str] = field(default=frozenset(), compare=False)

    @property
    def cluster_secrets(self) -> dict[str, str]:
        """The secrets that this node accepts from other nodes, by variable."""
        secrets = {
            "MUFAKAT_CLUSTER_SECRET": self.cluster_secret,
            "MUFAKAT_CLUSTER_SECRET_ACCEPTED": self.cluster_secret_accepted,
        }
        return {variable: secret for variable, secret in secrets.items() if secret}

    @property
    def client_ports(self) -> range:
        """The client ports for which the peer port (client port + offset) is between 1 and 65535."""
        return range(max(1, 1 - self.peer_port_offset), min(65_536, 65_536 - self.peer_port_offset))

    @property
    def cache_short_lease_ms(self) -> int:
        """The duration of read leases while the nodes reply quickly, or 0 if `cache_lease_ms` always applies. An idle
        cluster needs three heartbeats to renew a lease in time, and the rest allows for late timers."""
        short_ms = max(LEASE_MS_MIN, 4 * self.heartbeat_ms + 20)
        return short_ms if short_ms < self.cache_lease_ms and "cache_lease_ms" not in self.given else 0

    def address_of(self, node_id: str) -> str:
        return join_address(*self.cluster[node_id])

    @property
    def initial_members(self) -> dict[str, str]:
        """The address of each node in MUFAKAT_CLUSTER, by id."""
        return {id: self.address_of(id) for id in self.cluster if id != self.node_id or not self.is_added}

    @property
    def added_addresses(self) -> dict[str, str]:
        return {id: join_address(*address) for id, address in self.added_nodes.items()}

    @property
    def peers(self) -> tuple[str, ...]:
        return tuple(sorted(node_id for node_id in self.cluster if node_id != self.node_id))


#: All settings, in the order of the fields.
SETTINGS: tuple[Setting, ...] = tuple(
    Setting(
        field=each.name,
        variable=VARIABLE_PREFIX + each.name.upper(),
        default=getattr(Settings(), each.name),
        **each.metadata,
    )
    for each in fields(Settings)
    if each.metadata
)
