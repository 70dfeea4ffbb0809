"""Provides the hints in error messages that suggest alternatives to unsupported Redis commands."""

_FUNCTIONS = "Functions are not supported; load a script (SCRIPT LOAD), which replicates it to all nodes"
_MODULES = "Modules are not supported"
_FIELD_EXPIRY = "This command of Redis 8 is not supported; use HEXPIRE in a transaction"

#: Prefix of a command name -> hint.
_MESSAGES = {
    **dict.fromkeys(("HGETEX", "HSETEX"), _FIELD_EXPIRY),
    **dict.fromkeys(("FCALL", "FUNCTION"), _FUNCTIONS),
    **dict.fromkeys(("MODULE", "BF.", "CF.", "CMS.", "FT.", "GRAPH.", "TDIGEST.", "TOPK.", "TS."), _MODULES),
    "JSON.": "The JSON module is not supported; store JSON with SET, or with POST /cache/put",
}

#: The commands of Redis Cluster, which a standalone Redis rejects with `NO_CLUSTER`.
CLUSTER_COMMANDS = frozenset({"CLUSTER", "ASKING", "READONLY", "READWRITE"})
#: Do not add a hint: `redis-cli --bigkeys` sends `READONLY` and compares the whole message.
NO_CLUSTER = "ERR This instance has cluster support disabled"


def unsupported_message(name: str) -> str:
    """Returns the hint for an unsupported command, or "" if there is no hint. `name` must be in upper case."""
    return next((text for prefix, text in _MESSAGES.items() if name.startswith(prefix)), "")
