"""Finds the keys among a command's arguments, and says how the command uses each, as Redis 7.4 reports it.

Only `COMMAND` uses this module. It completes `Command.keys`, which has only the keys at fixed positions.
"""

from collections.abc import Callable, Sequence
from functools import partial

from .table import ALL_KEYS, NO_KEYS, ONE_KEY, Arguments, Command, KeyPositions

#: Redis lists the channels of these commands like keys, because a cluster routes by them.
SHARD_COMMANDS = {"spublish": ONE_KEY, "ssubscribe": ALL_KEYS, "sunsubscribe": ALL_KEYS}


def _counted(at: int, words: Arguments) -> Sequence[int]:
    """Returns the positions of the keys that follow their count. Raises `ValueError` if the count is wrong."""
    count = int(words[at]) if words[at].isdigit() else -1
    if not 0 <= count < len(words) - at or not (count or words[0].upper().startswith(b"EVAL")):
        raise ValueError
    return range(at + 1, at + 1 + count)


def _streams(start: int, words: Arguments) -> Sequence[int]:
    first = [*map(bytes.upper, words)].index(b"STREAMS", start) + 1
    return range(first, first + (len(words) - first) // 2)


def _destination(start: int, options: tuple[bytes, ...], words: Arguments) -> Sequence[int]:
    """Returns the position of the key after the last of these options, if there is one."""
    found: list[int] = []
    while start < len(words) - 1:
        option = words[start].upper()
        if option in options:
            found = [start + 1]
        start += 2 if option in (*options, b"BY", b"GET") else 1
    return found


def _by_name(groups: dict[str, str]) -> dict[str, str]:
    return {name: value for value, names in groups.items() for name in names.split()}


#: Functions that find the *movable* keys, whose positions depend on other arguments.
MOVABLE: dict[str, Callable[[Arguments], Sequence[int]]] = {
    **dict.fromkeys(["lmpop", "zmpop", "sintercard", "zintercard"], partial(_counted, 1)),
    **dict.fromkeys(["zdiff", "zinter", "zunion"], partial(_counted, 1)),
    **dict.fromkeys(["blmpop", "bzmpop", "zdiffstore", "zinterstore", "zunionstore"], partial(_counted, 2)),
    **dict.fromkeys(["eval", "eval_ro", "evalsha", "evalsha_ro"], partial(_counted, 2)),
    "xread": partial(_streams, 1),
    "xreadgroup": partial(_streams, 4),
    "sort": partial(_destination, 2, (b"STORE",)),
    "sort_ro": lambda _: (),
    "georadius": partial(_destination, 6, (b"STORE", b"STOREDIST")),
    "georadiusbymember": partial(_destination, 5, (b"STORE", b"STOREDIST")),
}

#: The flags of the first key, and after a comma those of the other keys if they differ. An unlisted command has
#: `RO access` if it only reads, and otherwise `RW access update`.
_FLAGS = _by_name(
    {
        "RO": "exists hexists hlen hstrlen llen memory object scard sismember strlen touch type watch xlen zcard",
        "RO access": "xreadgroup",
        "RO access,OW update": "copy georadius georadiusbymember sort",
        "RM delete": "del unlink",
        "OW insert": "msetnx setnx",
        "OW update": "mset psetex restore restore-asking set setex",
        "OW update,RO access": "bitop geosearchstore sdiffstore sinterstore sunionstore zdiffstore zinterstore "
        "zrangestore zunionstore",
        "RW access": "pfcount",
        "RW access insert,RO access": "pfmerge",
        "RW access delete": "blmpop blpop brpop bzmpop bzpopmax bzpopmin getdel lmpop lpop rpop spop zmpop zpopmax "
        "zpopmin",
        "RW access delete,OW insert": "renamenx",
        "RW access delete,OW update": "rename",
        "RW access delete,RW insert": "blmove brpoplpush lmove rpoplpush smove",
        "RW delete": "hdel lrem ltrim srem xautoclaim xdel xgroup|delconsumer xgroup|destroy xtrim zrem "
        "zremrangebylex zremrangebyrank zremrangebyscore",
        "RW insert": "append hsetnx linsert lpush lpushx pfadd rpush rpushx sadd xgroup|create xgroup|createconsumer",
        "RW update": "expire expireat geoadd hexpire hexpireat hmset hpersist hpexpire hpexpireat hset lset persist "
        "pexpire pexpireat setrange xack xadd xclaim xgroup|setid xsetid zadd",
    }
)


def fixed_positions(command: Command, subcommand: bytes = b"") -> KeyPositions:
    """Returns the first key, the last key and the step of a command, or of its subcommand in upper case."""
    if command.subcommands is not None:
        # A subcommand of two words, such as `HELP`, has no key.
        return command.keys if abs(command.subcommands.get(subcommand, 0)) > 2 else NO_KEYS
    return ALL_KEYS if command.name == "watch" else SHARD_COMMANDS.get(command.name, command.keys)


def keys_in(command: Command, words: Arguments) -> Arguments:
    """Returns the keys of a command that has some, and that has the right number of arguments. Raises `ValueError`
    if other arguments are wrong."""
    fixed = words[1:] if command.name == "watch" else [] if command.runs_script else command.keys_of(words)
    find = MOVABLE.get(command.name)
    return fixed if find is None else [*fixed, *map(words.__getitem__, find(words))]


def flags_of(command: Command, words: Arguments) -> tuple[list[str], list[str]]:
    """Returns the flags of the first key, and those of each other key."""
    name = command.name
    if name == "xgroup":
        name += "|" + words[1].decode().lower()
    text = _FLAGS.get(name, "RO access" if command.right == "reader" else "RW access update")
    if name == "set" and b"GET" in map(bytes.upper, words[3:]):
        text = "RW access update"
    elif name == "bitfield" and len(words) % 3 == 2 and {*map(bytes.upper, words[2::3])} <= {b"GET"}:
        text = "RO access"
    first, _, others = text.partition(",")
    return first.split(), (others or first).split()
