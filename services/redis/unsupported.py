"""Provides the hints in error messages that suggest alternatives to unsupported Redis commands."""

_FUNCTIONS = "Functions are not supported; load a script (SCRIPT LOAD), which replicates it to all nodes"
_FIELD_EXPIRY = "Hash field expiry is not supported; let the key expire, or keep the times in a sorted set"

#: Prefix of a command name -> hint.
_MESSAGES = {
    **dict.fromkeys(("HEXPIRE", "HPEXPIRE", "HTTL", "HPTTL", "HPERSIST", "HGETEX", "HSETEX"), _FIELD_EXPIRY),
    **dict.fromkeys(("FCALL", "FUNCTION"), _FUNCTIONS),
    "GEO": "Geospatial commands are not supported; store geohashes as the scores of a sorted set",
    "PF": "HyperLogLogs are not supported; count with a set or a bitmap",
    "JSON.": "The JSON module is not supported; values are already JSON, see POST /cache/put",
}

#: The commands of Redis Cluster. A standalone Redis rejects them with the first sentence of `NO_CLUSTER`.
CLUSTER_COMMANDS = frozenset({"CLUSTER", "ASKING", "READONLY", "READWRITE"})
NO_CLUSTER = "ERR This instance has cluster support disabled. Connect to any node, or use Sentinel"


def unsupported_message(name: str) -> str:
    """Returns the hint for an unsupported command, or "" if there is no hint. `name` must be in upper case."""
    return next((text for prefix, text in _MESSAGES.items() if name.startswith(prefix)), "")
