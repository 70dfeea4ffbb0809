"""Provides error messages that suggest alternatives to unsupported Redis commands."""

_QUEUES = "the queue service is made for it (POST /queue/enq, or queue(...).send of the library)"
_VALUE = "keep the whole as one value, and change it in MULTI or by a versioned write"

_LISTS = """
    LPUSH RPUSH LPUSHX RPUSHX LPOP RPOP BLPOP BRPOP LMPOP BLMPOP LMOVE BLMOVE RPOPLPUSH BRPOPLPUSH LLEN LRANGE LINDEX
    LINSERT LREM LSET LTRIM LPOS
"""
_SETS = """
    SADD SREM SMEMBERS SISMEMBER SMISMEMBER SCARD SPOP SRANDMEMBER SMOVE SINTER SINTERSTORE SINTERCARD SUNION
    SUNIONSTORE SDIFF SDIFFSTORE SSCAN SORT SORT_RO
"""
#: Command name -> error message.
_SENTENCES = {
    **dict.fromkeys(_LISTS.split(), f"There are no lists here. To hand work to others, {_QUEUES}; else {_VALUE}"),
    **dict.fromkeys(_SETS.split(), f"There are no sets here; {_VALUE}"),
    **dict.fromkeys(
        ("PUBLISH", "SPUBLISH", "SSUBSCRIBE", "SUNSUBSCRIBE", "PUBSUB"),
        f"There is no publishing here. So that each message reaches its readers, {_QUEUES}; to hear of changed keys, "
        "use CLIENT TRACKING or GET /cache/watch",
    ),
}
#: Prefix of a command name -> error message.
_BEGINNINGS = {
    "X": f"There are no streams here; {_QUEUES}",
    "H": f"There are no hashes here; {_VALUE}",
    "Z": f"There are no sorted sets here; {_VALUE}",
    "BZ": f"There are no sorted sets here; {_VALUE}",
    "GEO": f"There are no sorted sets here; {_VALUE}",
    "PF": f"There are no HyperLogLogs here; {_VALUE}",
    "JSON.": "There is no JSON module here; values are JSON already, see POST /cache/put",
    "FCALL": "There are no functions here; load a script (SCRIPT LOAD), which all nodes know then",
    "FUNCTION": "There are no functions here; load a script (SCRIPT LOAD), which all nodes know then",
    "CLUSTER": "This is no Redis Cluster: connect to any node, or by Sentinel",
}


def sentence_for(name: str) -> str:
    """Returns the error message for an unsupported command (in upper case), or "" if the command is unknown."""
    told = _SENTENCES.get(name)
    if told is None:
        told = next((text for beginning, text in _BEGINNINGS.items() if name.startswith(beginning)), "")
    return told
