"""Sends random commands to a cluster and to a real Redis server, and compares their keyspace notifications."""

import re
from itertools import islice
from random import Random

import pytest

from tests.services.protocols.redis.comparison import Comparison
from tests.services.protocols.redis.random_commands import Generator
from tests.services.protocols.redis.real_redis import redis_server
from tests.tiers import REDIS_7_4, needs_redis, needs_redis_7_4, seeds

pytestmark = pytest.mark.long

BATCHES = 600


class Sender(Comparison):
    """Keeps both servers in the same state. `test_differential` compares their replies."""

    def check(self, way, words, ours, theirs):
        self.history.append((way, words[:12]))


#: The commands whose events differ on purpose.
DIFFERENT = re.compile(
    rb"""SPOP                       # `Comparison` corrects the random result with further commands.
    | SET\ .*\ PXAT\ 1\b          # Redis stores the key and expires it later. The cluster removes it.
    | BITFIELD\ .*\ FAIL\b         # Redis has no event if a failed operation only extends the string.
    """,
    re.VERBOSE | re.IGNORECASE | re.DOTALL,
)


async def events_until_now(publisher, subscriber, is_7_4):
    await publisher("PUBLISH", "__key end", "")
    events = []
    while (message := (await subscriber.heard())[2:])[0] != b"__key end":
        events.append(message)
    # Redis 7.0 and 7.4 differ in whether a command that delivers nothing creates its consumer.
    return [each for each in events if is_7_4 or not any(part.endswith(b"consumer") for part in each)]


@pytest.mark.parametrize(
    "program",
    [
        pytest.param("redis-server", id="installed", marks=needs_redis),
        pytest.param(REDIS_7_4, id="7.4", marks=needs_redis_7_4),
    ],
)
@seeds(1, nightly=6)
async def test_a_cluster_announces_the_events_of_redis(redis, client, other, tmp_path, seed, program):
    random, history, kinds, is_7_4 = Random(seed), [], set(), program == REDIS_7_4
    async with redis_server(tmp_path, program) as connect:
        comparison = Sender(client, await connect(), history, is_7_4)
        pairs = [(client, other), (comparison.theirs, await connect())]
        for writer, subscriber in pairs:
            assert await writer("CONFIG", "SET", "notify-keyspace-events", "KEAn") == "OK"
            await subscriber("PSUBSCRIBE", "__key*")
        for commands in islice(Generator(random, is_7_4=is_7_4).batches(), BATCHES):
            compared = [words for words in commands if not DIFFERENT.match(b" ".join(words))]
            way = random.choice(["alone", "pipeline", "multi", "call"])
            await comparison.run(way, compared or [[b"PING"]])
            ours, theirs = [await events_until_now(*pair, is_7_4) for pair in pairs]
            assert ours == theirs, "\n".join(map(str, history[-15:]))
            kinds.update(event for channel, event in ours if channel.startswith(b"__keyspace"))
    assert len(kinds) > 30
