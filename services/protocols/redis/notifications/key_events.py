"""Parses the setting `notify-keyspace-events`, and adds keyspace notifications (*key events*) to staged changes.

While the setting is off, each node derives `del`, `expired` and `evicted` from the changes of its replica
(`services.protocols.redis.pubsub.channels`). While it is on, a write also carries the events of its commands as
messages. These include `del`, so that it keeps its place among the other events.
"""

from mufakat_server.services.cache.databases import key_in
from mufakat_server.services.cache.replicated.commands import KEY_EVENT, Message

from ..staging.changes import StagedChanges

#: The classes that `A` stands for, in the order of Redis. `d` is for modules, so it has no events here.
_ALL = "g$lshzxetd"
_EVENTS_BY_CLASS = {
    "g": b"copy_to del expire move_from move_to persist rename_from rename_to restore",
    "$": b"append incrby incrbyfloat pfadd set setbit setrange",
    "l": b"linsert lpop lpush lrem lset ltrim rpop rpush sortstore",
    "s": b"sadd sdiffstore sinterstore spop srem sunionstore",
    "h": b"hdel hexpire hexpired hincrby hincrbyfloat hpersist hset",
    "z": b"""georadiusstore geosearchstore zadd zdiffstore zincr zinterstore zpopmax zpopmin zrangestore zrem
        zremrangebylex zremrangebyrank zremrangebyscore zunionstore""",
    "t": b"""xadd xdel xgroup-create xgroup-createconsumer xgroup-delconsumer xgroup-destroy xgroup-setid xsetid
        xtrim""",
    "n": b"new",
}
_CLASS_OF = {event: letter for letter, events in _EVENTS_BY_CLASS.items() for event in events.split()}
#: The cost of one event, apart from its bytes, in steps of about 0.1 us.
EVENT_STEPS = 60


def flags_of(text: str) -> str:
    """Returns the flags to store for a value of the setting. They are empty if the value turns on no more than the
    events that are always on. Raises `ValueError` with the reason."""
    given = set(text.replace("A", _ALL))
    if not given <= set(_ALL + "nKEm"):
        raise ValueError("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    if "m" in given:
        raise ValueError("the class 'm' (key misses) is not supported, because reads are not replicated")
    if given.isdisjoint("KE") or given.isdisjoint(_EVENTS_BY_CLASS):
        return ""
    return "".join(letter for letter in _ALL + "nKE" if letter in given or letter in "xe")


def text_of_flags(flags: str) -> str:
    """Returns the value of the setting for stored flags. It has `g` only if all events of that class are on."""
    return flags.replace(_ALL, "A") or "xeKE"


def messages_of(event: bytes, name: str, flags: str = "KE") -> list[Message]:
    """Returns the messages for an event of the cache key `name`, in the channels that the flags select."""
    database, key = key_in(name)
    messages = [(KEY_EVENT, b"__keyspace@%d__:%b" % (database, key), event)] if "K" in flags else []
    if "E" in flags:
        messages.append((KEY_EVENT, b"__keyevent@%d__:%b" % (database, event), key))
    return messages


def add_event(staged: StagedChanges, event: bytes, name: str) -> None:
    """Adds an event to the staged changes if its class is on. `del` is always on, in both channels."""
    flags = "gKE" if event == b"del" else staged.key_events
    if _CLASS_OF[event] in flags:
        messages = messages_of(event, name, flags)
        staged.spend(EVENT_STEPS)
        staged.spend_bytes(sum(len(channel) + len(payload) for _, channel, payload in messages))
        staged.messages += messages


def add_deletion(staged: StagedChanges, name: str) -> None:
    """Adds `del` if the staged changes delete the key, which must have existed. A deletion gets only one event."""
    if staged.maybe_silence_deletion(name):
        add_event(staged, b"del", name)


def announce_expired_fields(staged: StagedChanges, name: str) -> None:
    """Adds the events for a hash whose due fields were just removed. Any command that reads the hash may do that."""
    add_event(staged, b"hexpired", name)
    add_deletion(staged, name)
    staged.side_changes[name] = staged.changes[name]
