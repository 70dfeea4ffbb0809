"""Lists the `MUFAKAT_*` variables that are not node settings, and detects misspelled names."""

from collections.abc import Iterable
from difflib import SequenceMatcher, get_close_matches

from .parsers import Setting, SettingsError

VARIABLE_PREFIX = "MUFAKAT_"

#: `MUFAKAT_*` variables that are not node settings.
COMMAND_VARIABLES = frozenset(
    {
        "MUFAKAT_HOME",
        "MUFAKAT_TOPOLOGY",
        "MUFAKAT_MODE",
        "MUFAKAT_PUBLISH",
        "MUFAKAT_BASE_IMAGE",
        "MUFAKAT_CERTS",
        "MUFAKAT_TOKEN_MOUNT",
        "MUFAKAT_CONTAINER_REDIS_PORT",
        "MUFAKAT_IMAGE",
        "MUFAKAT_REVISION",
        "MUFAKAT_SOURCE",
        "MUFAKAT_VERSION",
        "MUFAKAT_SCRAPE_TOKEN",
        "MUFAKAT_PROCESS_LOCK",
        # The client library and the data commands of the CLI read these, or pass them to child processes.
        "MUFAKAT_NODES",
        "MUFAKAT_TOKEN",
        "MUFAKAT_LOCK_TOKEN",
        "MUFAKAT_MESSAGE",
        "MUFAKAT_DELIVERY",
        "MUFAKAT_QUEUE",
        "MUFAKAT_SCHEDULE",
        "MUFAKAT_DUE",
    }
)

#: The compose files and the Kubernetes manifests put an underscore before these settings, as those of 0.5.0 do. The
#: name without the underscore has priority.
COMPOSE_NAMES = {
    f"MUFAKAT_{name}": f"_MUFAKAT_{name}"
    for name in (
        "SITE_INTERNAL",
        "CLUSTER_ID_FILE",
        "ALLOW_PARTITIONS",
        "ALLOW_ANONYMOUS",
        "ADDED_NODES",
        "NODE_COUNT",
        "CLUSTER_SECRET_ACCEPTED",
    )
}

#: The host address of the client ports of a cluster on one host. Only `mufakat up` and the single-host compose files
#: set it. A node in a container cannot find this address itself, and Compose cannot test whether it is loopback.
SINGLE_HOST_VARIABLE = "_MUFAKAT_SINGLE_HOST"

#: The file with the generated secret of a cluster that has no MUFAKAT_CLUSTER_SECRET. Only the single-host compose
#: files set it.
SHARED_SECRET_VARIABLE = "_MUFAKAT_SHARED_SECRET_FILE"

#: Prefixes of the variables that set the host ports of a node's container. They are not node settings either.
PORT_VARIABLE_PREFIX = "MUFAKAT_PORT_"
REDIS_PORT_VARIABLE_PREFIX = "MUFAKAT_REDIS_PORT_"

#: Minimum similarity (`difflib` ratio) at which a name counts as a misspelling: about one wrong letter in eight.
SIMILARITY_MIN = 0.87
#: Minimum similarity for a "perhaps you mean" hint, such as MUFAKAT_AUTH_TOKENS for MUFAKAT_TOKENS.
HINT_SIMILARITY_MIN = 0.84


def _is_for_commands(variable: str) -> bool:
    """Returns whether the variable is meant for the CLI or the Compose files instead of a node."""
    return variable in COMMAND_VARIABLES or variable.startswith((PORT_VARIABLE_PREFIX, REDIS_PORT_VARIABLE_PREFIX))


def check_names(variables: Iterable[str], settings: Iterable[Setting]) -> None:
    """Rejects misspelled settings. Ignoring `mufakat_auth_tokens`, for example, would disable authentication.

    Raises:
        SettingsError: a variable is misspelled. The message suggests the closest name.
    """
    known = {setting.variable for setting in settings}
    for variable in sorted({*variables} - {*COMPOSE_NAMES.values()}):
        name = variable.upper().replace("-", "_")
        if variable in known or _is_for_commands(variable) or not _resembles_prefix(name[: len(VARIABLE_PREFIX)]):
            continue
        near = get_close_matches(name, known | COMMAND_VARIABLES, n=1, cutoff=SIMILARITY_MIN)
        # A name without the exact prefix may belong to another program. Reject it only if it resembles a setting.
        if variable.startswith(VARIABLE_PREFIX) or known.intersection(near):
            # Prefer a node setting: for MUFAKAT_TOKENS, suggest MUFAKAT_AUTH_TOKENS, not the CLI's MUFAKAT_TOKEN.
            near = setting_near(name, known) or near
            hint = f"perhaps you mean {near[0]}" if near else "check the spelling"
            raise SettingsError(variable, f"there is no such setting; {hint}")


def setting_near(name: str, known: Iterable[str]) -> list[str]:
    """Returns a list with the known setting that is closest to `name`, or an empty list if no setting is close."""
    return get_close_matches(name, known, n=1, cutoff=HINT_SIMILARITY_MIN)


def _resembles_prefix(prefix: str) -> bool:
    return SequenceMatcher(None, prefix, VARIABLE_PREFIX).ratio() >= SIMILARITY_MIN
