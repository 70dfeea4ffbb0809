"""Tests the script-based locks of redis-py, Laravel and Symfony.

The node recognizes Symfony's scripts by their digests and emulates them.
"""

from redis.lock import Lock

from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.cache.replicated.commands import Put
from mufakat_server.services.cache.replicated.eviction_policies import LOCK, LOCK_BYTES_MAX
from mufakat_server.services.protocols.redis.scripts.symfony import plain_digest_of
from tests.services.protocols.redis.tools import Refused

# Digests of Symfony's scripts
TO_WRITE = "6fdee501a3714553b74c0d67687b921b90b05d18"
TO_READ = "b5745b5be27d9033eb5d3eb254df2faf502b88df"
RENEW_HOLD = "63be12a3515941092212f15c08327d60916de9fa"
GIVE_BACK = "a70f7f5087a0cb2c2c9ca50d1f64e234c2628f0c"
IS_HELD = "3b6bdbbe16f821f49177b16c7707f331f015a779"


async def test_a_known_script_does_not_have_to_be_loaded(client, other):
    """A client can therefore fail over to another node."""
    assert await client("EVALSHA", TO_WRITE, 1, "lock", 0, "me", 10_000) == 1

    assert await other("SCRIPT", "EXISTS", IS_HELD, "0" * 40) == [1, 0]
    assert await other("EVALSHA", IS_HELD, 1, "lock", 0, "you") is None
    assert await other("EVALSHA", IS_HELD.upper(), 1, "lock", 0, "me") == 1


async def test_locks_are_never_evicted(redis, client):
    """A full cache must not evict a lock, regardless of how the lock was acquired or extended. A value is no lock."""
    await client("SET", "value", "x", "PX", 10_000)
    for key in ("redis-py", "pexpire", "set"):
        await client("SET", key, "me", "NX", "PX", 1000)
    await client("EVAL", Lock.LUA_EXTEND_SCRIPT, 1, "redis-py", "me", 5000, 0)
    assert await client("PEXPIRE", "pexpire", 20_000) == 1
    await client("SET", "set", "me", "EX", 10)
    await client("EVAL", "return redis.call('set', KEYS[1], ARGV[1], 'NX', 'EX', 5)", 1, "laravel", "me")
    await client("EVALSHA", TO_WRITE, 1, "symfony", 0, "me", 1000)
    await client("EVALSHA", RENEW_HOLD, 1, "symfony", 0, "me", 5000)

    assert sorted(redis.cluster.machine.store.pinned) == ["laravel", "pexpire", "redis-py", "set", "symfony"]
    assert await client("DEL", "pexpire") == 1


async def test_shared_lock_with_many_readers_stays_a_lock(redis, client):
    redis.cluster.log.apply(RaiseVersion(KNOWN))

    for reader in range(30):
        assert await client("EVALSHA", TO_READ, 1, "lock", 0, f"{reader:044}", 1000) == 1

    line = redis.cluster.machine.store.line("lock")
    assert (len(line.value) > LOCK_BYTES_MAX, line.category) == (True, LOCK)


async def test_each_reader_holds_a_shared_lock_until_its_own_ttl_expires(redis, client):
    assert await client("EVALSHA", TO_READ, 1, "lock", 0, "me", 1000) == 1
    assert await client("EVALSHA", TO_READ, 1, "lock", 0, "you", 5000) == 1
    assert await client("EVALSHA", TO_WRITE, 1, "lock", 0, "you", 5000) is None

    redis.cluster.log.advance(1000)

    assert await client("EVALSHA", IS_HELD, 1, "lock", 0, "me") is None
    assert await client("EVALSHA", IS_HELD, 1, "lock", 0, "you") == 1
    assert await client("EVALSHA", RENEW_HOLD, 1, "lock", 0, "me", 1000) is None
    assert await client("EVALSHA", TO_WRITE, 1, "lock", 0, "you", 5000) == 1
    assert await client("EVALSHA", TO_READ, 1, "lock", 0, "me", 1000) is None
    assert await client("EVALSHA", GIVE_BACK, 1, "lock", "me") is None
    assert await client("EVALSHA", GIVE_BACK, 1, "lock", "you") == 1
    assert await client("EXISTS", "lock") == 0


async def test_a_key_with_another_value_cannot_be_used_as_a_shared_lock(client):
    for value in ("text", "7", '{"is_exclusive": 1}'):
        await client("SET", "lock", value)
        assert await client("EVALSHA", TO_WRITE, 1, "lock", 0, "me", 1000) is None
        assert await client("GET", "lock") == value.encode()


async def test_an_invalid_or_read_only_call_acquires_no_lock(client):
    assert isinstance(await client("EVALSHA", TO_WRITE, 0), Refused)
    assert isinstance(await client("EVALSHA", TO_WRITE, 1, "lock", 0, "me"), Refused)
    assert (await client("EVALSHA_RO", TO_WRITE, 1, "lock", 0, "me", 1000)).startswith("ERR Write commands")
    assert await client("EVALSHA_RO", IS_HELD, 1, "lock", 0, "me") is None
    assert await client("EXISTS", "lock") == 0


def test_the_plain_digest_ignores_comments_spacing_and_quote_style():
    text = b"""
        -- Why.
        if redis.call('get', KEYS[1]) == "a b" then --[==[ and ]] how
        ]==] return 1 end
    """
    assert plain_digest_of(text) == plain_digest_of(b'if redis.call( "get",KEYS[1])=="a b"then return 1 end')
    assert plain_digest_of(text) != plain_digest_of(text.replace(b"a b", b"a  b"))
    assert plain_digest_of(b"return ab") != plain_digest_of(b"return a b")
    assert plain_digest_of(b"return '--'") != plain_digest_of(b"return ''")


async def test_a_writer_never_shares_the_lock(redis, client, other):
    """Another node grants the lock while this node is about to commit. The lock stays exclusive after a renewal."""
    held = Put("lock", b'{"is_exclusive": true, "holders": {"you": 0}}', "node2", 1000)
    redis.cluster.replica("node1").before_append = lambda: redis.cluster.log.apply(held)

    assert await client("EVALSHA", TO_WRITE, 1, "lock", 0, "me", 1000) is None
    assert await other("EVALSHA", RENEW_HOLD, 1, "lock", 0, "you", 5000) == 1
    redis.cluster.log.advance(4999)
    assert await client("EVALSHA", TO_READ, 1, "lock", 0, "me", 1000) is None
    redis.cluster.log.advance(1)
    assert await client("EVALSHA", TO_WRITE, 1, "lock", 0, "me", 1000) == 1
