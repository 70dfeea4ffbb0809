"""Sample keys that make a server use each of its encodings, and a program that records a server's RDB file.

python -m tests.services.protocols.redis.rdb.samples NAME PATH_OF_THE_SERVER
"""

import lzma
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import chain
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory

import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from mufakat_server.services.protocols.redis.rdb.primitives import crc64
from mufakat_server.services.protocols.redis.rdb.values import Hash, SortedSet

RECORDED = Path(__file__).parent / "recorded"
#: A date in the year 2100.
LATER_MS = 4_102_444_800_000

_BITS = (3, 7, 12, 15, 23, 31, 63)
NUMBERS = [b"%d" % number for bits in _BITS for number in (2**bits - 1, 2**bits, -(2**bits), -(2**bits) - 1)]
#: An element of a listpack with 16,378 bytes has a size at which its trailer grows.
TEXTS = [b"007", b"\x00\xff", *(b"x" * size for size in (0, 63, 64, 125, 126, 300, 4095, 4096, 16377, 16378, 16379))]
MANY = [b"member %d" % number for number in range(600)]
SCORES = {b"a": -inf, b"b": -1.5, b"c": 0.0, b"7": 3.0, b"d": 0.1, b"e": 1e300, b"f": inf}

PLAIN = {
    **{b"string %d" % number: text for number, text in enumerate(NUMBERS + TEXTS)},
    b"12": b"a key that is a number",
    b"short list": [b"a", b"1", b"a"],
    b"list": NUMBERS + TEXTS + MANY,
    **{b"intset %d" % bits: {b"0", b"%d" % -(2**bits)} for bits in (15, 31, 63)},
    b"small set": {b"a", b"1"},
    b"set": {*MANY, *TEXTS},
    b"small zset": SortedSet(SCORES),
    b"zset": SortedSet(SCORES | dict.fromkeys(MANY, 2.5)),
    b"small hash": Hash({b"z": b"1", b"a": b"", b"5": b"text"}),
    b"hash": Hash(dict(zip(MANY, reversed(MANY), strict=True))),
}
TIMED = {
    b"small timed hash": Hash({b"a": b"1", b"b": b"2", b"c": b"3"}, {b"a": LATER_MS + 5, b"c": LATER_MS}),
    b"timed hash": Hash(dict.fromkeys(MANY, b"v"), {MANY[1]: LATER_MS, MANY[2]: LATER_MS + 2**33}),
}
STREAM_COMMANDS = [
    *(("XADD", "stream", f"{n // 3 + 1}-{n % 3 * 500}", "n", n, *("more", "") * (n % 7 == 3)) for n in range(120)),
    ("XADD", "stream", f"{2**64 - 1}-{2**64 - 2}", *chain.from_iterable(("same", text) for text in TEXTS)),
    ("XGROUP", "CREATE", "stream", "workers", "0"),
    ("XGROUP", "CREATE", "stream", "idle", "$"),
    ("XREADGROUP", "GROUP", "workers", "ann", "COUNT", 3, "STREAMS", "stream", ">"),
    ("XREADGROUP", "GROUP", "workers", "bob", "COUNT", 1, "STREAMS", "stream", ">"),
    ("XCLAIM", "stream", "workers", "bob", 0, "1-0", "TIME", 1234, "RETRYCOUNT", 70),
    ("XGROUP", "CREATECONSUMER", "stream", "workers", "new"),
    ("XDEL", "stream", "1-500", "9-0"),
    ("XADD", "empty stream", "MAXLEN", 0, "5-5", "a", "b"),
    ("XADD", "plain stream", "1-1", "a", "b"),
]
#: Only some servers have these commands.
NEWER_COMMANDS = [
    ("FUNCTION", "LOAD", "#!lua name=sample\nredis.register_function('one', function() return 1 end)"),
    ("VADD", "vectors", "VALUES", 2, 1, 2, "element"),
    ("ARSET", "array", 0, "short", 5, 1.5, "a longer string"),
    ("XADD", "released", "IDMP", "producer", "once", "*", "a", "b"),
    ("XGROUP", "CREATE", "released", "workers", "0"),
    ("XREADGROUP", "GROUP", "workers", "ann", "STREAMS", "released", ">"),
]


def sealed(body):
    """Returns a payload with the version of Redis 7.4 and a valid checksum."""
    return body + b"\x0c\x00" + crc64(body + b"\x0c\x00", 0).to_bytes(8, "little")


def commands_for(key, value):
    if isinstance(value, bytes):
        return [("SET", key, value)]
    if isinstance(value, list | set):
        return [("RPUSH" if isinstance(value, list) else "SADD", key, *value)]
    if isinstance(value, SortedSet):
        return [("ZADD", key, *chain.from_iterable((repr(score), member) for member, score in value.scores.items()))]
    expiries = [("HPEXPIREAT", key, ms, "FIELDS", 1, field) for field, ms in value.deadlines_ms.items()]
    return [("HSET", key, *chain.from_iterable(value.fields.items())), *expiries]


PLAIN_COMMANDS = [words for key, value in PLAIN.items() for words in commands_for(key, value)]


@contextmanager
def real_server(program: str, folder: Path) -> Iterator[redis.Redis]:
    """Starts a server, which loads `dump.rdb` if the folder has one. Yields a client that returns raw replies."""
    with TemporaryDirectory() as short_path:
        socket = f"{short_path}/socket"
        options = ["--port", "0", "--unixsocket", socket, "--dir", folder, "--save", "", "--logfile", "log"]
        retry = Retry(ConstantBackoff(0.01), 1000)
        with subprocess.Popen([program, *options, "--sanitize-dump-payload", "yes"]) as process:
            try:
                with redis.Redis(unix_socket_path=socket, protocol=2, retry=retry) as client:
                    client.response_callbacks.clear()
                    client.ping()
                    yield client
            finally:
                process.kill()


def record(name: str, program: str) -> None:
    with TemporaryDirectory() as folder, real_server(program, Path(folder)) as client:
        run = client.execute_command
        # With this policy, the file has the idle time or the frequency of each key.
        run("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu" if "valkey" in name else "allkeys-lru")
        for words in PLAIN_COMMANDS + STREAM_COMMANDS:
            run(*words)
        for words in [words for key, value in TIMED.items() for words in commands_for(key, value)] + NEWER_COMMANDS:
            with suppress(redis.ResponseError):
                run(*words)
        with suppress(redis.ResponseError):
            run("XNACK", "released", "workers", "FAIL", "IDS", 1, run("XPENDING", "released", "workers")[1])
        run("SELECT", 3)
        run("SET", "expiring", "value", "PXAT", LATER_MS)
        run("SAVE")
        (RECORDED / f"{name}.rdb.xz").write_bytes(lzma.compress(Path(folder, "dump.rdb").read_bytes()))


if __name__ == "__main__":
    record(*sys.argv[1:])
