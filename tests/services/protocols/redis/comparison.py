"""Sends the same commands to a cluster and to a real Redis, and compares the replies."""

import re
import time

import pytest

from mufakat_server.services.protocols.redis.datatypes import hyperloglog
from tests.services.protocols.redis.random_commands import Damaged
from tests.services.protocols.redis.tools import Refused

#: The two servers run a command at slightly different times.
SKEW_MS = 10_000
SCRIPTS = {"call": "return (redis.call(unpack(ARGV)))", "pcall": "return {redis.pcall(unpack(ARGV))}"}
#: Redis 7.0 refuses these words in a script. Later versions and the cluster run the command without blocking.
BLOCKING = {b"BLPOP", b"BRPOP", b"BRPOPLPUSH", b"BLMOVE", b"BZPOPMIN", b"BZPOPMAX", b"BLOCK"}
#: Commands whose order is undefined, except for the keys `small` and `small_set`.
UNORDERED = {
    b"SMEMBERS", b"SINTER", b"SUNION", b"SDIFF", b"HGETALL", b"HKEYS", b"HVALS", b"KEYS", b"PUBSUB CHANNELS",
    b"PUBSUB SHARDCHANNELS",
}  # fmt: skip
#: Commands with a random reply, and the command that lists the candidates.
DRAWS = {
    b"SPOP": "SMEMBERS {}",
    b"SRANDMEMBER": "SMEMBERS {}",
    b"HRANDFIELD": "HGETALL {}",
    b"ZRANDMEMBER": "ZRANGE {} 0 -1 WITHSCORES",
    b"RANDOMKEY": "KEYS *",
}
#: The first byte of a payload that Redis 7.0 cannot read.
STREAM_WITH_ACTIVE_TIMES = 21
FIELD_TIMES = {b"HTTL": 1000, b"HPTTL": 1, b"HEXPIRETIME": 1000, b"HPEXPIRETIME": 1}
SCANS = {b"SCAN", b"SSCAN", b"HSCAN", b"ZSCAN"}
CONTENTS = {
    "string": "GET {}", "hash": "HGETALL {}", "list": "LRANGE {} 0 -1", "set": "SMEMBERS {}",
    "zset": "ZRANGE {} 0 -1 WITHSCORES", "stream": "XINFO STREAM {} FULL COUNT 0",
}  # fmt: skip


def on(key, template):
    return [key if word == "{}" else word.encode() for word in template.split()]


def pairs(items):
    return list(zip(items[::2], items[1::2], strict=True))


def leaves(reply):
    if isinstance(reply, dict):
        reply = [each for pair in reply.items() for each in pair]
    return [leaf for each in reply for leaf in leaves(each)] if isinstance(reply, list) else [reply]


def typed(reply, has_scores=False):
    """Returns the reply in a form in which equal values of different RESP types differ."""
    if isinstance(reply, dict):
        return [dict, *(typed(each, has_scores) for pair in reply.items() for each in pair)]
    if isinstance(reply, list):
        return [type(reply), *(typed(each, has_scores) for each in reply)]
    if has_scores and isinstance(reply, bytes) and re.fullmatch(rb"-0|-?[\d.]{16,}|-?[\d.]+e[-+]\d+", reply):
        # Redis 7.0 prints 17 digits, and later versions print the shortest text. Only large sorted sets keep -0.
        return repr(float(reply) + 0.0).removesuffix(".0").encode()
    return reply if isinstance(reply, bytes) else (type(reply).__name__, reply)


def about(number, unit_ms=1):
    return pytest.approx(number, abs=SKEW_MS / unit_ms) if isinstance(number, int) and number >= 0 else number


def loosen_stream_info(reply):
    """Replaces the times and the internal counters in a reply of XINFO."""
    if not isinstance(reply, list):
        return
    for place, each in enumerate(reply):
        before = reply[place - 1]
        if isinstance(each, tuple) and each[0] == "int":
            if before in (b"radix-tree-keys", b"radix-tree-nodes"):
                reply[place] = ("int", pytest.approx(0, abs=float("inf")))
            elif before in (b"idle", b"inactive") or each[1] > 10**12:
                reply[place] = ("int", about(each[1]))
        loosen_stream_info(each)


def without_news(reply):
    """Removes from a reply of XINFO what has changed since Redis 7.0: the active time of a consumer, the
    consumers without pending entries, and the lag, which 7.0 miscounts after a trim."""
    if isinstance(reply, dict):
        return dict(pairs(without_news([each for pair in reply.items() for each in pair])))
    if not isinstance(reply, list):
        return reply
    kept = []
    for each in reply:
        is_count = kept[-1:] == [b"consumers"] and isinstance(each, int)
        if is_count or kept[-1:] in ([b"inactive"], [b"active-time"], [b"lag"], [b"entries-read"]):
            kept.pop()
        elif not is_idle_consumer(each):
            kept.append(without_news(each))
    return kept


def is_idle_consumer(reply):
    is_named = isinstance(reply, list) and reply[:1] == [b"name"]
    fields = dict(pairs(reply)) if is_named else reply if isinstance(reply, dict) else {}
    return bool(fields.keys() & {b"idle", b"seen-time"}) and not fields.get(b"pel-count", fields.get(b"pending"))


def needs_7_4(words):
    """Detects a command in which a rare word or junk has a meaning only since Redis 7.2 or 7.4."""
    name = words[0].upper()
    return (name in (b"ZRANK", b"ZREVRANK") and len(words) > 3) or (name.startswith(b"XREAD") and b"+" in words)


def overflows_in_redis(words):
    """Redis adds the current time to this TTL without a check, and then drops the key as expired."""
    return words[0].upper().startswith(b"RESTORE") and words[2:3] == [b"%d" % (2**63 - 1)]


def as_in_7_0(words, reply):
    """Removes from a reply what differs between Redis 7.0 and 7.4."""
    if words[0].upper() == b"XINFO":
        return without_news(reply)
    if isinstance(reply, Refused):
        return Refused(re.sub("Unbalanced .* specified", "Unbalanced", reply))
    return 0 if b" ".join(words[:2]).upper() == b"XGROUP CREATECONSUMER" else reply


def normalized(words, reply, is_expected):
    """Removes what Redis leaves undefined from a reply. The times in the expected reply become approximate."""
    name, both = words[0].upper(), b" ".join(words[:2]).upper()
    if isinstance(reply, list | dict) and UNORDERED & {name, both} and not words[1].startswith(b"small"):
        items = reply.items() if isinstance(reply, dict) else pairs(reply) if name == b"HGETALL" else reply
        reply = type(reply)(sorted(items))
    if isinstance(reply, Refused):
        # Redis cuts a quoted argument at a zero byte, may end with a space, and calls a huge timeout negative.
        text = " ".join(re.sub("\0[^']*", "", reply).split())
        # The cluster adds its own limit to this error.
        text = re.sub(r"(?<=\(proto-max-bulk-len\)) with .*?\)", "", text)
        # A script passes the name of a command in upper case.
        text = text.replace("for geosearch", "for GEOSEARCH").replace("GEOSEARCHstore", "GEOSEARCHSTORE")
        # The cluster adds the reason why it rejects a payload.
        text = re.sub(r"(?<=Bad data format):.*?(?= script:|$)", "", text)
        reply = Refused(text.replace("timeout is out of range", "timeout is negative"))
    if isinstance(reply, bytes) and reply.startswith(b"HYLL"):
        # Only Redis caches the count in the header, and equal registers have several sparse encodings.
        return hyperloglog.decode(reply)
    if name in (b"OBJECT", b"MEMORY") and isinstance(reply, bytes | int):
        # Encodings, reference counts, idle times and sizes describe the server's memory.
        return type(reply)
    reply = typed(reply, has_scores=name.startswith((b"Z", b"BZ")))
    if is_expected and name in (b"TTL", b"PTTL", b"EXPIRETIME", b"PEXPIRETIME"):
        return (reply[0], about(reply[1], 1 if name.startswith(b"P") else 1000))
    if is_expected and name in FIELD_TIMES and isinstance(reply, list):
        return [list, *((kind, about(number, FIELD_TIMES[name])) for kind, number in reply[1:])]
    if is_expected and name == b"XINFO":
        loosen_stream_info(reply)
    if is_expected and name == b"XPENDING" and len(words) > 3 and isinstance(reply, list):
        for entry in reply[1:]:
            entry[3] = ("int", about(entry[3][1]))
    return reply


async def send(client, way, commands):
    """Returns one reply for each command."""
    if way in SCRIPTS:
        replies = await client.together(*(("EVAL", SCRIPTS[way], 0, *words) for words in commands))
        return [each[0] if way == "pcall" and type(each) is list else each for each in replies]
    if way == "multi":
        _, *queued, replies = await client.together(["MULTI"], *commands, ["EXEC"])
        # If EXEC fails, the errors of the single commands are compared together with its error.
        return replies if isinstance(replies, list) else [Refused(f"{each} / {replies}") for each in queued]
    return await client.together(*commands)


class Comparison:
    """A connection to each of the two servers."""

    def __init__(self, ours, theirs, history, is_7_4=False):
        self.ours, self.theirs, self.history, self.is_7_4 = ours, theirs, history, is_7_4

    def check(self, way, words, ours, theirs):
        self.history.append((way, words[:12]))
        if isinstance(ours, Refused) and isinstance(theirs, Refused):
            # If a command has two faults, the servers may report different ones.
            if isinstance(words, Damaged) and ours.startswith("ERR syntax error") and theirs.startswith("ERR"):
                return
            if words[0].upper() == b"XREAD" and theirs.startswith("WRONGTYPE") and " ID " in ours:
                return
        if isinstance(words, Damaged) and words[0] == b"BITCOUNT" and theirs == 0 and isinstance(ours, Refused):
            # Redis does not check the unit if the range is empty.
            return
        if isinstance(words, Damaged) and words[0] in (b"BITCOUNT", b"BITPOS") and str(theirs).startswith("ERR"):
            # Redis 7.4 checks the range before the key. The cluster and Redis 7.0 check the key first.
            theirs = ours if self.is_7_4 and (ours in (0, -1) or str(ours).startswith("WRONGTYPE")) else theirs
        if not self.is_7_4:
            ours, theirs = as_in_7_0(words, ours), as_in_7_0(words, theirs)
        is_same = normalized(words, ours, False) == normalized(words, theirs, True)
        assert is_same, "\n".join(map(str, [*self.history[-15:], f"ours:  {ours!r}", f"Redis: {theirs!r}"]))

    async def run(self, way, commands):
        """Sends the commands to both servers. A command with an undefined reply needs a step of its own."""
        commands = [words for words in commands if self.is_7_4 or not needs_7_4(words)]
        commands = [words for words in commands if not overflows_in_redis(words)]
        if way == "alone":
            for words in commands:
                await self.run("pipeline", [words])
            return
        if way in SCRIPTS and any(word.upper() in BLOCKING for words in commands for word in words):
            way = "multi"
        for place, words in enumerate(commands):
            name = words[0].upper()
            step = self.draw if name in DRAWS else self.scan if name in SCANS else None
            step = self.add_by_clock if name == b"XADD" and b"*" in words else step
            step = self.dump if name == b"DUMP" else step
            if step:
                await self.run(way, commands[:place])
                await step(way, words)
                return await self.run(way, commands[place + 1 :])
        replies = await send(self.ours, way, commands), await send(self.theirs, way, commands)
        for words, ours, theirs in zip(commands, *replies, strict=True):
            self.check(way, words, ours, theirs)

    async def draw(self, way, words):
        """Checks that the random members exist, and that the reply has the same form as that of Redis."""
        listing = leaves(await self.theirs(*on(words[min(1, len(words) - 1)], DRAWS[words[0].upper()])))
        (ours,), (theirs,) = await send(self.ours, way, [words]), await send(self.theirs, way, [words])
        if isinstance(theirs, bytes | list) and theirs != [] and type(ours) is type(theirs):
            drawn, has_values = leaves(ours), words[0].upper() in (b"HRANDFIELD", b"ZRANDMEMBER")
            members = drawn[::2] if len(words) == 4 else drawn
            assert set(members) <= set(listing[::2] if has_values else listing), (words, ours)
            assert len(set(members)) == len(members) or words[2].startswith(b"-"), (words, ours)
            if len(words) == 4:
                known = {member: typed(value, True) for member, value in pairs(listing)}
                assert way in SCRIPTS or all(known[member] == typed(value, True) for member, value in pairs(drawn))
            if words[0].upper() == b"SPOP":
                await self.theirs.together(("SADD", words[1], *leaves(theirs)), ("SREM", words[1], *drawn))
            ours, theirs = form_of(ours), form_of(theirs)
        self.check(way, words, ours, theirs)

    async def scan(self, way, words):
        """Compares complete scans, because cursors and pages are undefined."""
        name, results = words[0].upper(), []
        place = 1 if name == b"SCAN" else 2
        if words[place : place + 1] not in ([b"0"], []):
            # Redis reads some junk as a cursor, and a scan from an invented cursor is undefined.
            assert isinstance(await self.ours(*words), Refused), words
            return
        for client in (self.ours, self.theirs):
            found, (reply,) = [], await send(client, way, [words])
            while isinstance(reply, list):
                has_values = name in (b"HSCAN", b"ZSCAN") and b"NOVALUES" not in map(bytes.upper, words)
                found += pairs(reply[1]) if has_values else [(each,) for each in reply[1]]
                if reply[0] == b"0":
                    reply = [list(each) for each in sorted(set(found))]
                    break
                (reply,) = await send(client, way, [[*words[:place], reply[0], *words[place + 1 :]]])
            results.append(reply)
        # Redis does not check the options if the key is missing.
        if name == b"SCAN" or not isinstance(results[0], Refused) or results[1] != []:
            self.check(way, words, *results)
        else:
            assert not await self.theirs("EXISTS", words[1]), (words, results)

    async def add_by_clock(self, way, words):
        """Gives Redis the ID that the cluster took from its clock."""
        (ours,) = await send(self.ours, way, [words])
        if isinstance(ours, bytes) and int(ours.split(b"-")[0]) == about(int(time.time() * 1000)):
            words = [ours if word == b"*" else word for word in words]
        self.check(way, words, ours, *await send(self.theirs, way, [words]))

    async def dump(self, way, words):
        """Restores the payload of each server in the other, because a value has several encodings."""
        (ours,), (theirs,) = await send(self.ours, way, [words]), await send(self.theirs, way, [words])
        if not (isinstance(ours, bytes) and isinstance(theirs, bytes)):
            return self.check(way, words, ours, theirs)
        if ours[0] == STREAM_WITH_ACTIVE_TIMES and not self.is_7_4:
            return
        self.history.append((way, words))
        for client, payload in ((self.ours, theirs), (self.theirs, ours)):
            assert await client("RESTORE", "dumped", 0, payload) == "OK", (words, payload)
        await self.value(b"dumped")
        await self.run("pipeline", [[b"DEL", b"dumped"]])

    async def value(self, key):
        kind = await self.theirs("TYPE", key)
        commands = [on(key, each) for each in ("TYPE {}", "PTTL {}", CONTENTS[kind])]
        if kind == "hash" and self.is_7_4:
            fields = await self.theirs("HKEYS", key)
            commands.append([b"HPTTL", key, b"FIELDS", b"%d" % len(fields), *fields])
        await self.run("pipeline", commands)

    async def contents(self):
        for db in range(16):
            await self.run("pipeline", [[b"SELECT", b"%d" % db], [b"DBSIZE"], [b"KEYS", b"*"]])
            for key in await self.theirs("KEYS", "*"):
                await self.value(key)


def form_of(reply):
    return type(reply)(map(form_of, reply)) if isinstance(reply, list) else type(reply)()
