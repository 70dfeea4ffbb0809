"""Sends random commands to a cluster and to a real Redis server, and compares their keyspace notifications."""

from itertools import islice
from random import Random

from tests.services.redis.random_commands import Generator
from tests.services.redis.test_differential import Comparison, redis_server
from tests.services.tiers import needs_redis, seeds

BATCHES = 600


async def events_until_now(publisher, subscriber):
    await publisher("PUBLISH", "__key end", "")
    events = []
    while (message := (await subscriber.heard())[2:])[0] != b"__key end":
        events.append(message)
    # Redis 7.0 and 7.4 differ in whether a command that delivers nothing creates its consumer.
    return [each for each in events if not any(part.endswith(b"consumer") for part in each)]


@needs_redis
@seeds(1, nightly=20)
async def test_a_cluster_announces_the_events_of_redis(redis, client, other, tmp_path, seed):
    random, history, kinds = Random(seed), [], set()
    async with redis_server(tmp_path) as connect:
        comparison = Comparison(client, await connect(), history)
        pairs = [(client, other), (comparison.theirs, await connect())]
        for writer, subscriber in pairs:
            assert await writer("CONFIG", "SET", "notify-keyspace-events", "KEAn") == "OK"
            await subscriber("PSUBSCRIBE", "__key*")
        for commands in islice(Generator(random).batches(), BATCHES):
            # The comparison corrects the random result of `SPOP` with further commands.
            commands = [words for words in commands if words[0].upper() != b"SPOP"]
            await comparison.run(random.choice(["alone", "pipeline", "multi", "call"]), commands or [[b"PING"]])
            ours, theirs = [await events_until_now(*pair) for pair in pairs]
            assert ours == theirs, history[-15:]
            kinds.update(event for channel, event in ours if channel.startswith(b"__keyspace"))
    assert len(kinds) > 30
