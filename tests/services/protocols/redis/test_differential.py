"""Differential test: sends random commands to a cluster and to a real Redis server, and compares the replies.

The test uses the installed Redis, which may be 7.0, and the Redis 7.4 of `make test-redis`. It is skipped for a
server that is missing. `tests/released` has a recorded reply for each command.
"""

import time
from itertools import cycle, islice
from random import Random

import pytest

from mufakat_server.services.protocols.redis.table import COMMANDS
from tests.services.protocols.redis.comparison import SCRIPTS, Comparison
from tests.services.protocols.redis.random_commands import Generator
from tests.services.protocols.redis.real_redis import redis_server
from tests.tiers import REDIS_7_4, needs_redis, needs_redis_7_4, seeds

pytestmark = pytest.mark.long

BATCHES = 750
#: The commands that no template generates, by the reason.
NOT_GENERATED = {
    "The comparison sends the other commands through them.": "EVAL MULTI EXEC HELLO SUBSCRIBE PSUBSCRIBE SSUBSCRIBE",
    "They need a loaded script or a second client.": "SCRIPT EVAL_RO EVALSHA EVALSHA_RO WATCH UNWATCH",
    "They change the state of the connection, on which the comparison relies.": (
        "AUTH CLIENT DISCARD MONITOR QUIT RESET UNSUBSCRIBE PUNSUBSCRIBE SUNSUBSCRIBE"
    ),
    "They describe the server, its users or its clock.": "ACL COMMAND CONFIG INFO ROLE SENTINEL SLOWLOG TIME",
    "They count replicas and disks, and the Redis server has neither.": "WAIT WAITAOF",
}


async def compare(seed, connect_ours, connect_theirs, before_batch, is_7_4):
    random, history, comparisons = Random(seed), [], []
    select_home = [b"SELECT", b"%d" % (seed % 2)]
    for protocol in (2, 3, 3, 2, 2, 3):
        comparisons.append(Comparison(await connect_ours(), await connect_theirs(), history, is_7_4))
        for client in (comparisons[-1].ours, comparisons[-1].theirs):
            client.null_array = "null array"
            await client.together(("HELLO", protocol), select_home)
    subscriber = comparisons.pop()
    await subscriber.run("alone", [[b"SUBSCRIBE", b"news"], [b"PSUBSCRIBE", b"n*"], [b"SSUBSCRIBE", b"news"]])
    for commands in islice(Generator(random, is_7_4=is_7_4).batches(), BATCHES):
        before_batch()
        comparison = random.choice(comparisons)
        await comparison.run(random.choice(["alone", "pipeline", "multi", "multi", *SCRIPTS]), commands)
        if any(words[0].upper() == b"SELECT" for words in commands):
            await comparison.run("pipeline", [[b"DBSIZE"], select_home])
    for comparison in comparisons[:2]:
        await comparison.contents()
    await comparisons[0].run("alone", [[b"PUBLISH", b"now", b"the end"]])
    while b"the end" not in history[-1][1] or history[-1][0] != "message":
        message = await subscriber.theirs.heard()
        subscriber.check("message", message, await subscriber.ours.heard(), message)
    return len(history)


@pytest.mark.parametrize(
    "program",
    [
        pytest.param("redis-server", id="installed", marks=needs_redis),
        pytest.param(REDIS_7_4, id="7.4", marks=needs_redis_7_4),
    ],
)
@seeds(1, nightly=41)
async def test_a_cluster_replies_like_redis(redis, tmp_path, seed, program):
    log, nodes, is_7_4 = redis.cluster.log, cycle(redis.ports), program == REDIS_7_4

    def follow_the_clock():
        # The leader does not run the splices in its entries, so its replies cannot show that they are correct.
        assert list(log.nodes[0].machine.inner.snapshot()) == list(log.nodes[1].machine.inner.snapshot())
        log.advance(int(time.monotonic() * 1000 - start_ms) - log.time_ms)

    async with redis_server(tmp_path, program) as connect:
        start_ms = time.monotonic() * 1000 - log.time_ms
        count = await compare(seed, lambda: redis.connect(next(nodes)), connect, follow_the_clock, is_7_4)
        assert count > BATCHES


def test_the_random_commands_include_every_command_that_can_be_compared():
    batches = islice(Generator(Random(0), is_7_4=True).batches(), 3 * BATCHES)
    generated = {words[0] for commands in batches for words in commands}
    assert COMMANDS.keys() - generated == {*" ".join(NOT_GENERATED.values()).encode().split()}
