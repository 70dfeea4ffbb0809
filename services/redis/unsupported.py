"""Provides error messages that suggest alternatives to unsupported Redis commands."""

_QUEUES = "use the queue service (POST /queue/enq, or queue(...).send in the library)"
_VALUE = "store the data as one value, and change it in MULTI or with a versioned write"

_LISTS = """
    LPUSH RPUSH LPUSHX RPUSHX LPOP RPOP BLPOP BRPOP LMPOP BLMPOP LMOVE BLMOVE RPOPLPUSH BRPOPLPUSH LLEN LRANGE LINDEX
    LINSERT LREM LSET LTRIM LPOS
"""
_SETS = """
    SADD SREM SMEMBERS SISMEMBER SMISMEMBER SCARD SPOP SRANDMEMBER SMOVE SINTER SINTERSTORE SINTERCARD SUNION
    SUNIONSTORE SDIFF SDIFFSTORE SSCAN SORT SORT_RO
"""
#: Command name -> error message.
_MESSAGES = {
    **dict.fromkeys(_LISTS.split(), f"There are no lists here. For a work queue, {_QUEUES}; otherwise {_VALUE}"),
    **dict.fromkeys(_SETS.split(), f"There are no sets here; {_VALUE}"),
    **dict.fromkeys(
        ("PUBLISH", "SPUBLISH", "SSUBSCRIBE", "SUNSUBSCRIBE", "PUBSUB"),
        f"There is no publishing here. For reliable messaging, {_QUEUES}; to be notified of changed keys, "
        "use CLIENT TRACKING or GET /cache/watch",
    ),
}
#: Prefix of a command name -> error message.
_MESSAGES_BY_PREFIX = {
    "X": f"There are no streams here; {_QUEUES}",
    "H": f"There are no hashes here; {_VALUE}",
    "Z": f"There are no sorted sets here; {_VALUE}",
    "BZ": f"There are no sorted sets here; {_VALUE}",
    "GEO": f"There are no sorted sets here; {_VALUE}",
    "PF": f"There are no HyperLogLogs here; {_VALUE}",
    "JSON.": "There is no JSON module here; values are JSON already, see POST /cache/put",
    "FCALL": "There are no functions here; load a script (SCRIPT LOAD), which replicates it to all nodes",
    "FUNCTION": "There are no functions here; load a script (SCRIPT LOAD), which replicates it to all nodes",
    "CLUSTER": "Redis Cluster is not supported; connect to any node, or use Sentinel",
}


def unsupported_message(name: str) -> str:
    """Returns the error message for an unsupported command (in upper case), or "" if the command is unknown."""
    message = _MESSAGES.get(name)
    if message is None:
        message = next((text for prefix, text in _MESSAGES_BY_PREFIX.items() if name.startswith(prefix)), "")
    return message
