"""Builds the `Settings` of a node from `MUFAKAT_*` variables and flags, and checks them against each other.

An invalid value stops the node with a `SettingsError` that names the variable and explains the valid values.
"""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from ..hosts import LOOPBACK, is_loopback, is_wildcard
from .config import (
    AUDIT_NAME,
    AUDIT_SUFFIX,
    CACHE_FALLBACKS,
    CLUSTER_SECRET_LENGTH_MIN,
    NODE_PLACEHOLDER,
    SETTINGS,
    Settings,
)
from .parsers import SettingsError, join_address, read
from .shared_secret import shared_secret
from .variable_names import COMPOSE_NAMES, SHARED_SECRET_VARIABLE, SINGLE_HOST_VARIABLE, check_names

#: The settings in each tuple must be set together or not at all.
_REQUIRED_TOGETHER = (("tls_cert", "tls_key"), ("peer_tls_cert", "peer_tls_key", "peer_tls_ca"))

#: The minimum election timeout if only the maximum is set. Such a maximum may lie below the usual minimum.
FIXED_TIMEOUT_MS_MIN = 400

_BY_FIELD = {setting.field: setting for setting in SETTINGS}


def load_settings(environ: Mapping[str, str], overrides: Mapping[str, Any] | None = None) -> Settings:
    """Builds and validates the settings from `environ` and `overrides` (command-line flags, by field name).

    Overrides take precedence. An override is either text, as in the variable, or a parsed value. An override of
    None and an empty variable both count as not set.

    Raises:
        SettingsError: a variable is unknown, malformed, out of bounds or in conflict with another setting.
    """
    check_names(environ, SETTINGS)
    values: dict[str, Any] = {}
    for setting in SETTINGS:
        text = (environ.get(setting.variable) or environ.get(COMPOSE_NAMES.get(setting.variable, ""), "")).strip()
        if text:
            values[setting.field] = read(setting, text)
    for name, value in (overrides or {}).items():
        assert name in _BY_FIELD, f"no setting has the field {name}"
        if value is not None:
            values[name] = read(_BY_FIELD[name], value)
    given = frozenset(values)
    if values.keys() & {"election_timeout_min_ms", "election_timeout_max_ms"}:
        values.setdefault("election_timeout_limit_ms", 0)
        values.setdefault("election_timeout_min_ms", FIXED_TIMEOUT_MS_MIN)
    if values.keys() & {"request_timeout_ms", "leader_wait_ms"}:
        values.setdefault("request_timeout_limit_ms", 0)
    single_host = environ.get(SINGLE_HOST_VARIABLE, "").strip("[]")
    if is_loopback(single_host):
        values.setdefault("allow_partitions", True)
    if not values.get("cluster_secret") and (path := environ.get(SHARED_SECRET_VARIABLE)):
        values["cluster_secret"] = shared_secret(Path(path))
    for name, fallback in CACHE_FALLBACKS.items():
        if fallback in values:
            values.setdefault(name, values[fallback])
    settings = _complete(Settings(**values, exposed_host=single_host, given=given))
    _check(settings)
    return settings


def _complete(settings: Settings) -> Settings:
    """Fills in the values that are derived from other settings."""
    cluster = settings.cluster or {settings.node_id: ("127.0.0.1", settings.client_port or 8_000)}
    is_founder = settings.node_id in cluster
    if settings.join_as is not None:
        if not settings.cluster:
            raise SettingsError("MUFAKAT_CLUSTER", "must list nodes of the cluster that this node joins")
        if cluster.get(settings.node_id, settings.join_as) != settings.join_as:
            raise SettingsError("MUFAKAT_JOIN_AS", "differs from the address of this node in MUFAKAT_CLUSTER")
        cluster = {**cluster, settings.node_id: settings.join_as}
    if settings.node_id not in cluster:
        raise SettingsError(
            "MUFAKAT_CLUSTER",
            f"lists {', '.join(sorted(cluster))} but not this node, {settings.node_id} (MUFAKAT_NODE_ID)",
        )
    port, data_dir = cluster[settings.node_id][1], settings.data_dir or f".mufakat/{settings.node_id}"
    default_audit_file = settings.log_file + AUDIT_SUFFIX if settings.log_file else f"{data_dir}/{AUDIT_NAME}"
    return replace(
        settings,
        cluster=cluster,
        join=settings.join or not is_founder,
        is_added=not is_founder,
        client_port=settings.client_port or port,
        peer_port=settings.peer_port or port + settings.peer_port_offset,
        redis_port=settings.redis_port if "cache" in settings.groups else 0,
        redis_site={
            node_id: (LOOPBACK if is_wildcard(host) else host, port)
            for node_id, (host, port) in settings.redis_site.items()
        },
        peer_listen_host=settings.peer_listen_host or settings.listen_host,
        exposed_host=settings.exposed_host or settings.listen_host,
        data_dir=data_dir,
        audit_file=settings.audit_file or default_audit_file,
        **{
            name: getattr(settings, name).replace(NODE_PLACEHOLDER, settings.node_id)
            for name in ("tls_cert", "tls_key", "peer_tls_cert", "peer_tls_key")
        },
    )


def _check(settings: Settings) -> None:
    _check_tls(settings)
    ports = settings.client_ports
    for node_id, (_, port) in settings.cluster.items():
        if port not in ports:
            raise SettingsError(
                "MUFAKAT_CLUSTER",
                f"the client port of {node_id} must be from {ports[0]} to {ports[-1]}: its peer port is "
                f"{abs(settings.peer_port_offset)} {'lower' if settings.peer_port_offset < 0 else 'higher'}",
            )
    if len(set(settings.cluster.values())) != len(settings.cluster):
        raise SettingsError("MUFAKAT_CLUSTER", "two nodes have the same address")
    own_address = settings.listen_host, settings.client_port
    if other_node := next((each for each in settings.peers if settings.cluster[each] == own_address), None):
        raise SettingsError(
            "MUFAKAT_NODE_ID",
            f"is {settings.node_id}, but this node listens on {join_address(*own_address)}, "
            f"the address of {other_node} in MUFAKAT_CLUSTER",
        )
    if settings.peer_port == settings.client_port:
        raise SettingsError("MUFAKAT_PEER_PORT", f"{settings.peer_port} is already the client port")
    if settings.redis_port in (settings.client_port, settings.peer_port):
        port_kind = "client" if settings.redis_port == settings.client_port else "peer"
        raise SettingsError("MUFAKAT_REDIS_PORT", f"{settings.redis_port} is already the {port_kind} port")
    if len(settings.cluster) > 1 and not settings.cluster_secret:
        raise SettingsError("MUFAKAT_CLUSTER_SECRET", "must be set to the same value on every node of the cluster")
    for variable, secret in settings.cluster_secrets.items():
        if len(secret) < CLUSTER_SECRET_LENGTH_MIN:
            raise SettingsError(variable, f"must have at least {CLUSTER_SECRET_LENGTH_MIN} characters")
    if settings.election_timeout_min_ms < 2 * settings.heartbeat_ms:
        raise SettingsError(
            "MUFAKAT_ELECTION_TIMEOUT_MIN_MS",
            "must be at least twice MUFAKAT_HEARTBEAT_MS, or one late heartbeat starts an election",
        )
    if settings.election_timeout_max_ms <= settings.election_timeout_min_ms:
        raise SettingsError(
            "MUFAKAT_ELECTION_TIMEOUT_MAX_MS", "must be above MUFAKAT_ELECTION_TIMEOUT_MIN_MS to avoid split votes"
        )
    if settings.leader_wait_ms > settings.request_timeout_ms:
        raise SettingsError("MUFAKAT_LEADER_WAIT_MS", "must not be above MUFAKAT_REQUEST_TIMEOUT_MS")
    if settings.value_bytes_max >= settings.body_bytes_max:
        raise SettingsError(
            "MUFAKAT_VALUE_BYTES_MAX", "must be below MUFAKAT_BODY_BYTES_MAX: a request body is larger than its value"
        )


def _check_tls(settings: Settings) -> None:
    for names in _REQUIRED_TOGETHER:
        given = [name for name in names if getattr(settings, name)]
        missing = [name for name in names if name not in given]
        if given and missing:
            raise SettingsError(
                _BY_FIELD[missing[0]].variable, f"is required if {_BY_FIELD[given[0]].variable} is set"
            )
    if settings.tls_optional and not (settings.tls_cert or settings.peer_tls_cert):
        raise SettingsError(
            "MUFAKAT_TLS_OPTIONAL", "needs MUFAKAT_TLS_CERT or MUFAKAT_PEER_TLS_CERT: without them TLS is off"
        )
