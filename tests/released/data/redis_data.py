"""The Redis keys in the archives of `store`: the commands that write them, and the commands that read them."""

from collections.abc import Iterable
from hashlib import sha1
from typing import Any

from tests.services.protocols.redis.tools import RedisClient, Refused

SCRIPT = "return{redis.call('hget',KEYS[1],ARGV[1]),tostring(4/2)}"
#: A collection of this size has many leaves, and needs several rows of a snapshot.
LARGE = 600
DAY_S = 86_400
LONG_KEY = "k" * 2_000
#: Empty comments separate the words, because a command is split at spaces.
LONG_SCRIPT = "for i=1,5000 do redis.call('rpush',KEYS[1],i%7)end".replace(" ", "--[[]]")


def commands(text: str) -> list[str]:
    """Splits a text at newlines and semicolons."""
    return [each.strip() for each in text.strip().replace("\n", ";").split(";")]


def _repeated(template: str, count: int = LARGE) -> str:
    return " ".join(template.format(number) for number in range(count))


WRITES = commands(f"""
SET string halo; SET number -7; SET \x00\xff \xfe\x00; HSET hash b 1 a 2 \xff \x00; RPUSH list c a \xff a
SADD set a 1 \xff; ZADD zset -inf low -1.5 a 0 b 0 \xff 1e30 c inf high; SETBIT bitmap 7 1; SETBIT bitmap 70000 1
XADD stream 1-1 a 1; XADD stream 2-0 b \xff c 3; XADD stream 3-0 d 4; XADD stream 4-0 e 5; XADD stream 5-0 f 6
XGROUP CREATE stream workers 0; XGROUP CREATE stream late $; XREADGROUP GROUP workers ann COUNT 3 STREAMS stream >
XACK stream workers 1-1; XCLAIM stream workers ben 0 3-0; XDEL stream 5-0; XGROUP CREATE empty workers $ MKSTREAM
HSET large:hash {_repeated("f{0} {0}")}; HDEL large:hash f300; SADD large:set {_repeated("{0}")}; SREM large:set 300
RPUSH large:list {_repeated("{0}", 3 * LARGE)}; LSET large:list 900 {"x" * 40_000}; LTRIM large:list 10 -10
ZADD large:zset {_repeated("{0} m{0}")}; ZINCRBY large:zset 0.5 m300
MULTI; {_repeated("XADD large:stream 1-{0} n {0};", 100)} EXEC
SET code 1234 EX {DAY_S}; HSET old user ann; EXPIRE old {2 * DAY_S}; RENAME old session; SET expired 1 PX 1
SET lock owner NX EX {DAY_S}; MULTI; INCR jobs:id; LPUSH jobs 1; EXEC; SCRIPT LOAD {SCRIPT}; PUBLISH news halo
COPY hash hash DB 15; SELECT 1; SET string other EX {DAY_S}; RPUSH \x00\xff one; SELECT 0
""")

#: The script takes long enough to become a large commit.
VERSION_9_WRITES = commands(f"""
CONFIG SET notify-keyspace-events KEA; CONFIG SET maxmemory-policy volatile-lru; SET {LONG_KEY} 1
HSET timed a 1 b 2 c 3; HEXPIRE timed {DAY_S} FIELDS 1 a; HPEXPIRE timed 1 FIELDS 1 b; PFADD visitors ann ben
GEOADD places 106.8 -6.2 jakarta; SETNX claimed owner; EXPIRE claimed {DAY_S}
EVAL {LONG_SCRIPT} 1 large:commit
DEL source:invalidated; MULTI; DEL source:extended; EXPIRE extended {DAY_S}; EXEC
RENAME tagged renamed; SET source:tagged 1
""")

#: None of these commands changes data. Only the replies to `TTL` depend on the time.
READS = commands(f"""
MGET string number \x00\xff code lock jobs:id expired old; DBSIZE; TYPE bitmap; TYPE large:hash; TYPE empty
HGETALL hash; LRANGE list 0 -1; SORT_RO set ALPHA; ZRANGE zset 0 -1 WITHSCORES; GET bitmap; BITCOUNT bitmap
XRANGE stream - +; XINFO GROUPS stream; XPENDING stream workers; XINFO GROUPS empty; XRANGE large:stream - +
HLEN large:hash; HMGET large:hash {_repeated("f{0}")}; SORT_RO large:set; SMISMEMBER large:set 0 300 599
LRANGE large:list 0 -1; ZRANGE large:zset 0 -1 WITHSCORES; ZSCORE large:zset m300; ZRANK large:zset m599
TTL code; TTL session; TTL lock; PTTL hash; EVALSHA_RO {sha1(SCRIPT.encode()).hexdigest()} 1 session user
SELECT 1; DBSIZE; GET string; TTL string; LRANGE \x00\xff 0 -1; SELECT 15; KEYS *; HGETALL hash; SELECT 0
CONFIG GET notify-keyspace-events; CONFIG GET maxmemory-policy; MGET {LONG_KEY} filled invalidated extended renamed
HGETALL timed; HPEXPIRETIME timed FIELDS 3 a b c; PFCOUNT visitors; GEOHASH places jakarta; TTL claimed
STRLEN large:string; LLEN large:commit; LRANGE large:commit -9 -1
""")


async def replies(client: RedisClient, sent: Iterable[str]) -> list[Any]:
    """Sends the commands, returns their replies and closes the client. Each character stands for one byte."""
    try:
        return [_as_json(await client(*command.encode("latin-1").split())) for command in sent]
    finally:
        await client.close()


def _as_json(reply: Any) -> Any:
    assert not isinstance(reply, Refused), reply
    if isinstance(reply, list):
        return [_as_json(each) for each in reply]
    return reply.decode("latin-1") if isinstance(reply, bytes) else reply
