"""Records log entries and a snapshot with every kind of Redis value, and the replies that they give.

    python -m tests.services.protocols.redis.stored_format

The recording has log version 8. Record it again only for an intended change, and never after its release.
"""

import asyncio
import lzma
from pathlib import Path
from typing import Any
from unittest.mock import patch

from msgspec import Struct, msgpack

from tests.helpers import eventually
from tests.services.protocols.redis.tools import RedisCluster, Refused, redis_cluster

PATH = Path(__file__).with_suffix(".msgpack.xz")
VERSION = 8
#: The node whose clients subscribe and block.
WAITING_NODE = "node3"

#: `MANY` needs several snapshot rows, and makes a hash too large for the kind "small hash".
MANY = " ".join(f"f{number} {number}" for number in range(600))
WAITS = ["SUBSCRIBE news", "PSUBSCRIBE n*", "SSUBSCRIBE shard", "BLPOP nothing 0"]
WRITES = f"""
    HSET small b 1 a 2; HSET hash {MANY}; HDEL hash f7; SADD set a b \xff 12; SETBIT bitmap 5000 1; SETBIT bitmap 3 1;
    RPUSH list a b c {"large" * 1000} d; LPOP list; LINSERT list BEFORE c x; PEXPIRE list 90000; COPY list copy;
    ZADD zset -inf low -1.5 a 0 b 2.25 c inf high; ZINCRBY zset 5 c; SADD old moved; RENAME old new;
    XADD stream 1-1 a 1 b 2; XADD stream 2-0 c 3; XADD stream 3-0 d 4; XADD stream 4-0 e 5; XDEL stream 4-0;
    XGROUP CREATE stream group 0; XGROUP CREATE stream late 2-0; XREADGROUP GROUP group one COUNT 2 STREAMS stream >;
    XCLAIM stream group two 0 2-0; SET \xff\x00% binary; PUBLISH news \xff; SPUBLISH shard part;
    SELECT 15; SADD set other; SET 100% text
"""
READS = """
    HGETALL small; HGETALL hash; HGET hash f599; HSCAN hash 2000000000 COUNT 3; SMEMBERS set; SISMEMBER set \xff;
    GET bitmap; GETBIT bitmap 5000; LRANGE list 0 -1; PTTL list; LRANGE copy 0 -1; SMEMBERS new; EXISTS old;
    ZRANGE zset 0 -1 WITHSCORES; ZSCORE zset a; ZRANGEBYSCORE zset -2 3; XRANGE stream 1-1 3-0;
    XINFO STREAM stream FULL; XINFO GROUPS stream; XPENDING stream group; XREAD STREAMS stream 2-0;
    XREADGROUP GROUP group two STREAMS stream 0; GET \xff\x00%; PUBSUB NUMSUB news; PUBSUB NUMPAT;
    PUBSUB SHARDCHANNELS; DBSIZE; SELECT 15; SMEMBERS set; GET 100%; DBSIZE
"""


class Recording(Struct):
    entries: list[bytes]
    snapshot: list[bytes]
    #: Each command of `READS` with its reply.
    replies: list[tuple[str, Any]]


async def run_all(redis: RedisCluster, commands: list[str], node: str = "node2") -> list[tuple[str, Any]]:
    """Only the recorded writes use node1. A fake node has the same sender ids after each start."""
    client = await redis.connect(node)
    return [(command, await client(*command.encode("latin-1").split())) for command in commands]


async def record() -> Recording:
    async with redis_cluster(VERSION) as redis:
        log = redis.cluster.log
        with patch.object(log, "commit", wraps=log.commit) as append:
            for command in WAITS:
                (await redis.connect(WAITING_NODE)).writer.write(f"{command}\r\n".encode())
            await eventually(lambda: len(redis.cluster.machine.store.subscriptions.tables) >= len(WAITS))
            written = await run_all(redis, WRITES.split(";"), "node1")
        snapshot = list(log.nodes[0].machine.snapshot())
        replies = await run_all(redis, [command.strip() for command in READS.split(";")])
        assert [each for each in written + replies if isinstance(each[1], Refused)] == []
        return Recording([call.args[0] for call in append.call_args_list], snapshot, replies)


if __name__ == "__main__":
    PATH.write_bytes(lzma.compress(msgpack.encode(asyncio.run(record()), enc_hook=str)))
