"""Stores and validates the settings that all nodes of a local cluster have in common.

    first `up`              saves the settings from the environment in cluster.json
    every later command     uses the saved settings, and rejects an environment variable that contradicts them
    `mufakat config set`    changes the saved settings

A node therefore gets the same settings from any shell. Secret values are never printed.
"""

import shlex
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from mufakat_server.common.settings.config import SETTINGS, Setting, SettingsError
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.settings.parsers import parse_cluster_id
from mufakat_server.common.settings.placeholders import check_secrets
from mufakat_server.common.settings.token_file import FILE_VARIABLE
from mufakat_server.common.settings.tokens import admin_token
from mufakat_server.common.settings.variable_names import VARIABLE_PREFIX, check_names, setting_near

from .access import tokens_of
from .errors import Conflict, UsageError, as_usage_error
from .home import Cluster
from .redis_ports import BUSY_VARIABLE, REDIS_VARIABLE
from .topology import REDIS_PORT

PEER_OFFSET_VARIABLE = "MUFAKAT_PEER_PORT_OFFSET"
#: Variables that the launcher sets for each node. Users cannot set them for the whole cluster.
OWN_VARIABLES = frozenset(
    {
        "MUFAKAT_NODE_ID",
        "MUFAKAT_GROUPS",
        "MUFAKAT_CLUSTER",
        "MUFAKAT_SITE",
        "MUFAKAT_SITE_INTERNAL",
        "MUFAKAT_SITE_NODES",
        "MUFAKAT_CLUSTER_ID_FILE",
        "MUFAKAT_CLIENT_PORT",
        "MUFAKAT_PEER_PORT",
        PEER_OFFSET_VARIABLE,
        "MUFAKAT_REDIS_SITE",
        BUSY_VARIABLE,
        "MUFAKAT_DATA_DIR",
        "MUFAKAT_LISTEN_HOST",
        "MUFAKAT_PEER_LISTEN_HOST",
        "MUFAKAT_JOIN",
        "MUFAKAT_JOIN_AS",
        "MUFAKAT_ADDED_NODES",
        "MUFAKAT_NODE_COUNT",
        "MUFAKAT_LOG_FILE",
        "MUFAKAT_AUDIT_FILE",
    }
)
#: The cluster id and the cluster secret are stored separately from the other settings.
ID_VARIABLE = "MUFAKAT_CLUSTER_ID"
SECRET_VARIABLE = "MUFAKAT_CLUSTER_SECRET"
ACCEPTED_VARIABLE = "MUFAKAT_CLUSTER_SECRET_ACCEPTED"
TOKENS_VARIABLE = "MUFAKAT_AUTH_TOKENS"
PARTITIONS_VARIABLE = "MUFAKAT_ALLOW_PARTITIONS"

#: The cluster-wide settings, by variable, in the order of the docs.
SHARED: dict[str, Setting] = {
    setting.variable: setting
    for setting in SETTINGS
    if setting.variable not in OWN_VARIABLES | {ID_VARIABLE, SECRET_VARIABLE}
}
# Override the default: a standalone node has no Redis port, but the nodes of a local cluster have one.
SHARED[REDIS_VARIABLE] = replace(SHARED[REDIS_VARIABLE], default=REDIS_PORT)
# This default depends on the address of each start (`load_settings`), so neither true nor false is equal to it.
SHARED[PARTITIONS_VARIABLE] = replace(SHARED[PARTITIONS_VARIABLE], default="true only on loopback")

#: Shown instead of the value of a secret.
HIDDEN = "(set; not shown)"


def settle(cluster: Cluster, environ: Mapping[str, str], path: Path) -> Cluster:
    """Returns the cluster with its effective settings. Raises Conflict if `environ` contradicts them.

    `environ` can add settings only if the cluster has never run, or has run only under the release of log
    version 0, which saved no settings.

    Args:
        path: the file with the saved settings, for the error message.
    """
    given = _given(environ)
    is_open = cluster.record is None or not cluster.id
    differing = [
        variable
        for variable, text in given.items()
        if (variable in cluster.settings or not is_open) and not _same(variable, text, cluster.settings.get(variable))
    ]
    given_id = environ.get(ID_VARIABLE, "").strip()
    if differing or (given_id and given_id != cluster.id and not is_open):
        raise Conflict(_conflict_message(cluster, given, differing, given_id, path))
    kept = {variable: text for variable in SHARED if (text := {**given, **cluster.settings}.get(variable))}
    settled = replace(cluster, settings=kept, id=cluster_id(given_id) if given_id else cluster.id)
    _check_all(settled.settings)
    return settled


def assigned(assignments: Sequence[str], environ: Mapping[str, str]) -> dict[str, str]:
    """Parses the arguments of `config set` into a dict from variable name to value.

    `VARIABLE=VALUE` gives a value, and `VARIABLE` alone takes it from `environ`. The prefix MUFAKAT_ is optional.
    """
    found = {}
    for assignment in assignments:
        name, equals, text = assignment.partition("=")
        variable = full_name(name)
        if variable in OWN_VARIABLES:
            raise UsageError(f"{variable} cannot be set for a cluster: each node has its own value.")
        if variable not in SHARED and variable not in (ID_VARIABLE, SECRET_VARIABLE):
            near = setting_near(variable, SHARED)
            hint = f"Do you mean {near[0]}?" if near else "`mufakat config show` lists them."
            raise UsageError(f"There is no setting {variable}. {hint}")
        if not equals and not (text := environ.get(variable, "")).strip():
            raise UsageError(f"{variable} is not in the environment. Write `{variable}=VALUE`, or set it there.")
        found[variable] = text.strip()
    return found


def changed(cluster: Cluster, given: Mapping[str, str]) -> Cluster:
    """Returns the cluster with the given settings applied. An empty value restores the default."""
    wanted = {**cluster.settings, **given}
    settings = {variable: wanted[variable] for variable in SHARED if wanted.get(variable)}
    _check_all(settings)
    if REDIS_VARIABLE in given:
        # The user has chosen the ports again, so each node opens its port at its next start.
        cluster = replace(cluster, busy_redis_ports=(), is_without_redis=False)
    return replace(cluster, settings=settings)


def full_name(name: str) -> str:
    """Converts a name such as `snapshot-entries` to a variable such as MUFAKAT_SNAPSHOT_ENTRIES."""
    variable = name.strip().upper().replace("-", "_")
    return variable if variable.startswith(VARIABLE_PREFIX) else VARIABLE_PREFIX + variable


def cluster_id(text: str) -> str:
    with as_usage_error(ValueError, f"{ID_VARIABLE}: "):
        return parse_cluster_id(text)


def rows(cluster: Cluster) -> list[tuple[str, str, str]]:
    """Returns `(variable, value, source)` for every setting. The source is "default" or "cluster"."""
    kept = cluster.settings
    return [
        (variable, _shown(setting, kept.get(variable)) or "-", "cluster" if variable in kept else "default")
        for variable, setting in SHARED.items()
    ]


def _given(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the validated cluster-wide settings that are set in `environ`."""
    with as_usage_error(SettingsError):
        check_names(environ, SETTINGS)
    given = {variable: text for variable in SHARED if (text := environ.get(variable, "").strip())}
    _check(given)
    return given


def _check(settings: Mapping[str, str]) -> None:
    with as_usage_error(SettingsError):
        loaded = load_settings(settings)
        check_secrets(loaded.auth_tokens, loaded.cluster_secrets)


def _check_all(settings: Mapping[str, str]) -> None:
    """Checks the complete settings of a cluster. The admin token may be in the setting or in the token file."""
    _check(settings)
    variable = next((each for each in (FILE_VARIABLE, TOKENS_VARIABLE) if settings.get(each)), None)
    if variable and admin_token(tokens_of(settings)) is None:
        raise UsageError(
            f"{variable} has no admin token that is valid for all names, but the cluster commands need one. Add an "
            "entry admin:TOKEN, without `prefix=`."
        )


def _same(variable: str, text: str, kept: str | None) -> bool:
    setting = SHARED[variable]
    return bool(setting.parse(text) == (setting.default if kept is None else setting.parse(kept)))


def _shown(setting: Setting, text: str | None) -> str:
    if setting.secret:
        return HIDDEN if text else ""
    if text is not None:
        return text
    return ",".join(map(str, setting.default)) if isinstance(setting.default, tuple) else str(setting.default)


def _conflict_message(
    cluster: Cluster, given: Mapping[str, str], differing: Sequence[str], given_id: str, path: Path
) -> str:
    lines = []
    for variable in differing:
        setting, kept = SHARED[variable], cluster.settings.get(variable)
        in_shell, saved = _shown(setting, given[variable]), _shown(setting, kept) or "not set"
        lines.append(
            f"{variable} is {in_shell} in this shell's environment, but {saved}"
            f"{' (the default)' if kept is None else ''} for this cluster, see {path}."
        )
    if given_id and given_id != cluster.id:
        lines.append(f"{ID_VARIABLE} is {given_id} in this shell's environment, but {cluster.id} in {path}.")
    one = shlex.quote(differing[0] if differing else ID_VARIABLE)
    saving = f"run `mufakat config set {one}` to save the shell's value for the cluster"
    return "\n".join([*lines, f"Unset it to use the cluster's value, or {saving}."])
