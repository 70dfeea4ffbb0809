"""Commands with many elements. Each scenario is a function of `n`, which is about the size of its collections."""

from itertools import chain


def names(*bounds):
    return [b"member:%d" % number for number in range(*bounds)]


def scored(*bounds, shift=0):
    return [word for n in range(*bounds) for word in (b"%d" % ((n * 7919 + shift) % 1000), b"member:%d" % n)]


def hashes(n):
    yield "HSET", "h", "first", 1
    yield "HSET", "h", *scored(0, n, 2)[::-1]
    yield "HSET", "h", *scored(n - 1, shift=1)[::-1]
    yield "HGETALL", "h"
    for step in (101, 3):
        yield "HDEL", "h", *names(0, n, step)
    yield "HMGET", "h", *names(n)
    yield "HKEYS", "h"


def sets(n):
    yield "SADD", "a", *names(n)
    yield "SADD", "b", *names(0, n, 2)
    yield "SREM", "a", *names(0, n, 3), *names(9)
    yield "SMISMEMBER", "a", *names(n)
    yield "SUNIONSTORE", "c", "a", "b"
    yield "SINTER", "a", "b"
    yield "SDIFF", "c", "b"
    yield "SORT", "c", "ALPHA", "DESC", "GET", "#"


def sorted_sets(n):
    yield "ZADD", "z", *scored(n)
    yield "ZADD", "z", "CH", "GT", *scored(0, n, 2, shift=300)
    yield "ZRANGESTORE", "copy", "z", 0, -1
    yield "ZREM", "z", *names(0, n, 5), *names(9)
    yield "ZREMRANGEBYSCORE", "z", 500, 510
    yield "ZREMRANGEBYRANK", "z", n // 10, n // 3
    yield "ZPOPMAX", "z", n // 10
    yield "ZMSCORE", "z", *names(n)
    yield "ZUNION", 2, "z", "copy", "WITHSCORES"
    yield "ZINTERSTORE", "copy", 2, "z", "copy"
    yield "ZRANGE", "copy", 0, -1, "WITHSCORES"
    yield "ZREMRANGEBYRANK", "z", 0, -1


def lists(n):
    yield "LPUSH", "l", *(number % 7 for number in range(n))
    yield "SORT", "l", "STORE", "sorted"
    yield "LPOS", "l", 3, "COUNT", 0
    yield "LREM", "l", -n // 10, 3
    yield "LREM", "l", 0, 4
    yield "LREM", "sorted", 0, 4
    yield "LRANGE", "l", 0, -1
    yield "RPOP", "sorted", n


def streams(n):
    yield "XGROUP", "CREATE", "x", "g", 0, "MKSTREAM"
    yield from (("XADD", "x", number, "n", number) for number in range(1, n))
    yield "XDEL", "x", n // 2
    yield "XREADGROUP", "GROUP", "g", "first", "STREAMS", "x", ">"
    yield "XCLAIM", "x", "g", "second", 0, *range(n, 0, -3)
    yield "XDEL", "x", *range(1, n, 5)
    yield "XREADGROUP", "GROUP", "g", "first", "STREAMS", "x", 0
    yield "XAUTOCLAIM", "x", "g", "third", 0, 0, "COUNT", n // 2
    yield "XACK", "x", "g", *range(1, n, 2)
    yield "XGROUP", "DELCONSUMER", "x", "g", "first"
    yield "XPENDING", "x", "g"
    yield "XINFO", "GROUPS", "x"
    yield "XREVRANGE", "x", "+", "-"


def bitmaps(n):
    yield "SETBIT", "b", 256 * n, 1
    yield "BITPOS", "b", 1, 3, -1, "BIT"
    yield "BITFIELD", "b", *chain.from_iterable(("SET", "u9", 256 * at - 4, at) for at in range(64, n, 64))
    yield "SET", "plain", b"abc" * n
    yield "BITOP", "XOR", "c", "b", "plain"
    yield "BITOP", "NOT", "c", "c"
    yield "BITCOUNT", "c", 5, -5, "BIT"
    yield "GETRANGE", "c", 7, -7


def hyperloglogs(n):
    yield "PFADD", "a", *names(n)
    yield "PFADD", "b", b"long" * 10 * n, *names(n // 2, 2 * n)
    yield "PFMERGE", "c", *["a", "b"] * (n // 100)
    yield "PFCOUNT", *["a", "c"] * (n // 100)


def positions(n):
    yield "GEOADD", "g", *chain.from_iterable((at * 7919 % n / n, at / n, b"member:%d" % at) for at in range(n))
    yield "GEOHASH", "g", *names(n)
    yield "GEOSEARCH", "g", "FROMLONLAT", 0.3, 0.4, "BYRADIUS", 90, "km", "DESC", "WITHDIST", "WITHCOORD"
    yield "GEOSEARCHSTORE", "near", "g", "FROMMEMBER", "member:1", "BYBOX", 150, 200, "km"


def subsequences(n):
    yield "MSET", "long", b"abc" * 12 * n, "short", "cbxa"
    yield "LCS", "short", "long", "IDX"
    yield "SET", "long", b"abc" * n
    yield "LCS", "long", "short", "IDX"


SCENARIOS = hashes, sets, sorted_sets, lists, streams, bitmaps, hyperloglogs, positions, subsequences
