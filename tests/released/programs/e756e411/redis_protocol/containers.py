"""A Redis client that sends every command that the release added, in RESP2 and in RESP3.

The release had wrong results for `redis.setresp`, `PEXPIRETIME` and pipelined subscriptions, so these are not used.
"""

import json

from tests.released.programs.shell import Shell

from .strings import Connection

#: See `strings` for the notation. A reply whose order is unspecified has only one element.
HASHES = """
HSET h b 1 a 2; HMSET h c x; HSETNX h a 3; HGET h a; HMGET h a none; HGETALL h; HKEYS h; HVALS h; HLEN h; HEXISTS h a
HSTRLEN h c; HINCRBY h a 5; HINCRBY h c 1; HINCRBYFLOAT h b 0.5; HDEL h b c none; HRANDFIELD h 1 WITHVALUES
HSCAN h 0 MATCH a*; TYPE h; GET h
"""
LISTS = """
RPUSH l a b c d e f g h; LPUSH l z; LPUSHX none a; RPUSHX l a; LLEN l; LINDEX l -2; LINSERT l BEFORE b x; LSET l 0 y
LPOS l a COUNT 0; LREM l -1 a; LTRIM l 1 -1; LRANGE l 0 -1; LPOP l; RPOP l 2; LMOVE l m LEFT RIGHT; RPOPLPUSH l m
LMPOP 2 none m LEFT COUNT 5; BLMOVE l m RIGHT LEFT 1; BRPOPLPUSH l m 1; BLMPOP 1 1 m RIGHT; BLPOP none l 1; BRPOP m 1
BLPOP none 0.01; EXISTS m
"""
SETS = """
SADD s 1 2; SADD t 2 3; SCARD s; SISMEMBER s 1; SMISMEMBER s 1 3; SDIFF s t; SINTER s t; SINTERCARD 2 s t
SUNIONSTORE u s t; SORT_RO u DESC LIMIT 0 2; SORT u STORE sorted; SDIFFSTORE u s t; SINTERSTORE u s t; SUNION u none
SMEMBERS u; SSCAN u 0; SRANDMEMBER u -2; SPOP u; SMOVE s t 1; SREM t 3 4
"""
SORTED_SETS = """
ZADD z 1 a 2.5 b 3 c inf d; ZADD z GT CH 0 a 4 c; ZINCRBY z 0.5 a; ZCARD z; ZCOUNT z (1.5 4; ZSCORE z d
ZMSCORE z a none; ZRANK z b; ZREVRANK z b; ZRANGE z 0 -1 WITHSCORES; ZREVRANGE z 0 1; ZRANGEBYSCORE z 2 inf LIMIT 1 1
ZREVRANGEBYSCORE z 4 2; ZRANGESTORE y z 0 1; ZDIFF 2 z y; ZINTER 2 z y WEIGHTS 1 2 WITHSCORES; ZINTERCARD 2 z y
ZUNION 2 z y AGGREGATE MAX; ZDIFFSTORE w 2 z y; ZINTERSTORE w 2 z y; ZUNIONSTORE w 2 z y; ZPOPMIN w; ZPOPMAX w 1
BZPOPMIN w 1; BZPOPMAX w 1; ZMPOP 1 y MIN; ZRANDMEMBER y; ZSCAN y 0; BZMPOP 1 1 y MAX COUNT 2; ZREM z d none
ZREMRANGEBYRANK z 0 0; ZREMRANGEBYSCORE z 4 4; ZADD lex 0 a 0 b 0 c; ZLEXCOUNT lex (a +; ZRANGEBYLEX lex - [b
ZREVRANGEBYLEX lex + [b; ZREMRANGEBYLEX lex [a (c
"""
BITMAPS = """
SETBIT b 1 1; SETBIT b 7 1; GETBIT b 7; GET b; BITCOUNT b; BITPOS b 1 2 -1 BIT; SET space ' '; BITOP OR c b space
GET c; BITFIELD c SET u8 8 100 OVERFLOW SAT INCRBY i8 8 100; BITFIELD_RO c GET u4 0; TYPE b
"""
STREAMS = """
XADD x 1-1 a 1; XADD x 1-* b 2; XADD x MAXLEN 9 3 c 3; XADD x 2 d 4; XLEN x; XRANGE x (1-1 +; XREVRANGE x + - COUNT 1
XREAD COUNT 1 STREAMS x 0; XREAD BLOCK 10 STREAMS x $; XGROUP CREATE x g 0; XGROUP CREATE x g 0
XREADGROUP GROUP g ann COUNT 2 STREAMS x >; XPENDING x g; ~XPENDING x g - + 1; XCLAIM x g ben 0 1-1
XAUTOCLAIM x g ben 0 0 JUSTID; XACK x g 1-1; XINFO GROUPS x; XGROUP DELCONSUMER x g ben; XGROUP DESTROY x g
XDEL x 1-2; XTRIM x MINID 3; XSETID x 9-0; ~XADD generated * a 1
"""
KEYS = """
COPY h copy; EXPIRE copy 600; RENAME copy moved; PERSIST moved; MOVE moved 1; SWAPDB 1 15; SELECT 15; KEYS *
SCAN 0 TYPE hash COUNT 1000; HGETALL moved; SELECT 16; SELECT 0; ~OBJECT ENCODING h; ~MEMORY USAGE h; ~WAIT 0 0
SET '\x00\x01' binary; GET '\x00\x01'; MULTI; LPUSH jobs 1; INCR jobs; LLEN jobs; EXEC
"""
#: Scripts depend on the numbers and the functions of Lua 5.1.
SCRIPTS = """
EVAL 'return {tostring(4/2), 7/2, 2^53 .. "", 1e14 .. "", 0.1 .. "", -7 % 3, string.format("%d %5.2f", 3, 1/3)}' 0
EVAL 'return {_VERSION, table.getn({1, 2}), math.pow(2, 3), loadstring("return 1")(), unpack(ARGV)}' 0 a b
EVAL 'return {math.mod(7, 3), string.gfind("a b", "%a")()}' 0
EVAL 'local function count(...) return arg.n end return count(1, 2)' 0
EVAL 'return {cjson.encode({1, "a", {b = 1.5}}), cjson.decode(ARGV[1]).a[2]}' 0 '{"a": [1, 2]}'
EVAL 'return cmsgpack.unpack(cmsgpack.pack({1, "a", {2}}))' 0
EVAL 'return {bit.band(12, 10), bit.tohex(-1), struct.unpack(">H", struct.pack(">H", 258))}' 0
EVAL 'return {redis.call("hgetall", KEYS[1]), redis.call("zscore", KEYS[2], "b"), redis.sha1hex("")}' 2 h z
EVAL 'return redis.call("mget", unpack(KEYS))' 3 b none space; EVAL 'return redis.pcall("get", KEYS[1])' 1 h
EVAL 'leaked = 1' 0; EVAL_RO 'return redis.call("del", KEYS[1])' 1 h
"""
SINGLE_CLIENT = ("FLUSHALL", HASHES, LISTS, SETS, SORTED_SETS, BITMAPS, STREAMS, KEYS, SCRIPTS)
#: A subscription, and the commands that cause one message for it.
MESSAGES = (
    ("SUBSCRIBE news", "PUBLISH news halo; PUBSUB NUMSUB news; PUBSUB CHANNELS n*"),
    ("PSUBSCRIBE s*", "EVAL 'return redis.call(\"publish\", ARGV[1], 1)' 0 sport; PUBSUB NUMPAT"),
    ("SSUBSCRIBE part", "SPUBLISH part halo"),
    ("SUBSCRIBE __keyevent@0__:del", "DEL jobs"),
    ("SUBSCRIBE __keyspace@0__:brief", "SET brief 1 PX 10"),
)


def program(shell: Shell) -> None:
    first, second = (Connection(address, shell.told) for address in shell.addresses[:2])
    with first.file, second.file:
        second.ask("HELLO 3")
        for client in (first, second):
            client.play(";".join(SINGLE_CLIENT))
        for key in ("h", "l", "t", "z", "b", "x"):
            shell.told(f"{key} as JSON", json.loads(shell.run(f"cache get {key}")[1]))

        first.play("SCRIPT LOAD 'return 1'; WATCH absent")
        second.play("EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0; SET absent 1; DEL absent")
        first.play("MULTI; SET absent 2; EXEC")

        for subscription, commands in MESSAGES:
            second.play(subscription)
            first.play(commands)
            shell.told("the message", second.read())
        second.play("SUNSUBSCRIBE part")
