"""Differential test: sends random commands to a node and to a real Redis server, and compares the replies.

The test is skipped if Redis is not installed. `tests/released` has a recorded reply for each command.
"""

import asyncio
import shutil
from random import Random

import pytest

from tests.services.redis.tools import RedisClient, Refused

pytestmark = pytest.mark.skipif(not shutil.which("redis-server"), reason="Redis is not installed")

KEYS = (b"a", b"b", b"c", b"a:1")
VALUES = (
    b"", b"0", b"7", b"-12", b"007", b" 1", b"1.5", b"3.0e3", b"9223372036854775807", b"text", b'{"a": 1}',
    b"\xff\0\n", b"'\"\\",
)  # fmt: skip
NUMBERS = (b"0", b"1", b"-1", b"3", b"-3", b"100", b"9223372036854775807", b"-9223372036854775808", b"x", b"1.5", b"")
SECONDS = (b"100", b"200", b"0", b"-1", b"x", b"9223372036854775807")


@pytest.fixture
async def real(tmp_path):
    """Starts a Redis server and yields a client for it."""
    path = str(tmp_path / "redis")
    options = ("--port", "0", "--unixsocket", path, "--save", "", "--appendonly", "no", "--dir", str(tmp_path))
    process = await asyncio.create_subprocess_exec("redis-server", *options, stdout=asyncio.subprocess.PIPE)
    while b"ready to accept connections" not in (await process.stdout.readline()).lower():
        pass
    client = RedisClient(*await asyncio.open_unix_connection(path))
    yield client
    await client.close()
    process.terminate()
    await process.communicate()


def command(random: Random) -> list[bytes]:
    """Returns a random command. Its arguments are usually valid."""
    key, other = random.choice(KEYS), random.choice(KEYS)
    value, number = random.choice(VALUES), random.choice(NUMBERS)
    seconds = random.choice(SECONDS)
    expiry = random.choice(
        [[], [b"EX", seconds], [b"px", seconds + b"000"], [b"KEEPTTL"], [b"EX"], [b"EX", b"5", b"PX", b"5"]]
    )
    some = random.choices([b"NX", b"XX", b"GT", b"LT"], k=random.choice([0, 0, 1, 1, 2]))
    # Avoid equal expiry times: the result of GT and LT would then depend on the speed of the two servers.
    later = random.choice([b"%d" % random.randrange(100_000, 999_999)] * 4 + [b"0", b"-5", b"x"])
    flags = [random.choice([b"NX", b"xx"])] if random.random() < 0.5 else []
    get = [b"GET"] if random.random() < 0.3 else []
    return random.choice(
        [
            [b"SET", key, value],
            [b"SET", key, value, *random.sample([*flags, *get], len([*flags, *get])), *expiry],
            [b"GET", key], [b"GETDEL", key], [b"GETSET", key, value], [b"STRLEN", key], [b"TYPE", key],
            [b"GETEX", key, *random.choice([[], [b"PERSIST"], [b"EX", seconds], [b"EXAT", b"1"], [b"KEEPTTL"]])],
            [b"MGET", key, other, b"none"], [b"MSET", key, value, other, number],
            [b"MSETNX", key, value, other, number],
            [b"MSET", key], [b"MSET", key, value, other], [b"SETNX", key, value], [b"SETEX", key, seconds, value],
            [b"PSETEX", key, seconds + b"000", value], [b"APPEND", key, value],
            [b"GETRANGE", key, number, random.choice(NUMBERS)],
            [b"SETRANGE", key, random.choice([b"0", b"2", b"20", b"-1", b"x"]), value],
            [b"INCR", key], [b"DECR", key], [b"INCRBY", key, number], [b"DECRBY", key, number],
            [b"INCRBYFLOAT", b"f", random.choice([b"0.5", b"-3", b"1e2", b"x", b"", b"inf", b"25.0e-2"])],
            [b"DEL", key, other], [b"DEL", key], [b"UNLINK", key], [b"EXISTS", key, other, key],
            [b"TOUCH", key, other],
            [b"RENAME", key, other], [b"RENAMENX", key, other],
            [b"COPY", key, other, *random.choice([[], [b"REPLACE"], [b"DB", b"0"]])],
            [random.choice([b"EXPIRE", b"PEXPIRE"]), key, later, *some],
            [random.choice([b"EXPIREAT", b"PEXPIREAT"]), key, random.choice([b"1", b"410244%s" % later]), *some],
            [b"PERSIST", key], [b"EXPIRETIME", key], [b"TTL", key], [b"GET"], [b"GET", key, other],
            [b"NOSUCH", key, value],
            [b"SUBSTR", key, b"0", number], [b"ECHO", value], [b"PING", value], [b"SELECT", b"0"],
        ]
    )  # fmt: skip


def alike(ours, theirs):
    """Compares two replies. Integers may differ by one because time passes, and errors are compared by code only."""
    if isinstance(theirs, int) and isinstance(ours, int):
        return abs(ours - theirs) <= 1
    if isinstance(theirs, Refused) and isinstance(ours, Refused):
        return ours.split()[0] == theirs.split()[0]
    return type(ours) is type(theirs) and ours == theirs


@pytest.mark.parametrize("seed", range(4))
async def test_a_node_replies_like_redis(redis, real, seed):
    random = Random(seed)
    client = await redis.connect(random.choice(["node1", "node2"]))
    before = []
    for _ in range(300):
        commands = [command(random) for _ in range(random.choice([1, 1, 2, 5]))]
        if random.random() < 0.3:
            commands = [[b"MULTI"], *commands, [b"EXEC"]]
        ours, theirs = await client.together(*commands), await real.together(*commands)
        if isinstance(theirs[-1], list) and isinstance(ours[-1], list) and commands[-1] == [b"EXEC"]:
            commands, ours, theirs = commands[1:-1], ours[-1], theirs[-1]
        for words, our, their in zip(commands, ours, theirs, strict=True):
            assert alike(our, their), f"{before[-8:]}\n{words}\n{our!r} {their!r}"
            before.append(words)
