"""Asks every Redis command with every role, with and without a prefix: alone, in `MULTI` and in a script.

In a command, `@` stands for the beginning of a key or channel. Each command is sent once with only the token's own
keys, and once more for each place with another team's key there.
"""

import re
from contextlib import AsyncExitStack
from itertools import product

import pytest

from mufakat_server.services.protocols.redis import commands  # noqa: F401 - registers the commands
from mufakat_server.services.protocols.redis.rdb.payloads import encode
from mufakat_server.services.protocols.redis.table import COMMANDS
from tests.access.tools import ADMIN, OTHER, OWN, TOKENS_SETTING, USERS, filled, redis_client_of, variants
from tests.cluster.tools import free_port, single_node, wait_raised
from tests.services.protocols.redis.tools import Refused

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: The commands by required role. The keys `s`, `l`, `h`, `t`, `z` and `x` exist, one of each type.
BY_ROLE = {
    "public": "quit; reset; auth wrong-secret; hello 2 auth default wrong-secret",
    "reader": """
        getbit @s 1; bitcount @s; bitpos @s 1; bitfield_ro @s get u8 0; keys *; scan 0; randomkey; dbsize; ping;
        select 0; wait 0 0; client id; memory usage @s; command count; info; config get save; sentinel masters; role;
        hget @h f; hmget @h f; hexists @h f; hstrlen @h f; hlen @h; hvals @h; hkeys @h; hgetall @h; hrandfield @h;
        hscan @h 0; touch @s @l; exists @s @l; type @s; object encoding @s; pexpiretime @s; expiretime @s; pttl @s;
        ttl @s; llen @l; lrange @l 0 -1; lindex @l 0; lpos @l 1; ssubscribe @c @d; psubscribe *; subscribe @c @d;
        sunsubscribe; punsubscribe; unsubscribe; pubsub channels; time; echo a; evalsha_ro SHA 1 @s;
        eval_ro SCRIPT 1 @s; scard @t; smembers @t; smismember @t 1; sismember @t 1; srandmember @t; sdiff @t @u;
        sunion @t @u; sinter @t @u; sintercard 2 @t @u; sscan @t 0; zcard @z; zmscore @z 1; zscore @z 1;
        zrevrank @z 1; zrank @z 1; zrandmember @z; zscan @z 0; zintercard 2 @z @u; zdiff 2 @z @u; zinter 2 @z @u;
        zunion 2 @z @u; zlexcount @z - +; zcount @z 0 9; zrevrangebylex @z + -; zrangebylex @z - +;
        zrevrangebyscore @z 9 0; zrangebyscore @z 0 9; zrevrange @z 0 -1; zrange @z 0 -1; sort_ro @l by @w* get @v*;
        xpending @x g; xinfo stream @x; xread streams @x @u 0 0; xread block 1 streams @x 0; xlen @x;
        xrevrange @x + -; xrange @x - +; get @s; mget @s @u; strlen @s; substr @s 0 1; getrange @s 0 1; multi;
        discard; exec; watch @s @u; unwatch; dump @s; slowlog get; acl whoami; waitaof 0 0 0; pfcount @u @v;
        lcs @s @u; geopos @z 1; geohash @z 1; geodist @z 1 1; geosearch @z frommember 1 byradius 1 m;
        georadius_ro @z 0 0 1 m; georadiusbymember_ro @z 1 1 m; httl @h fields 1 f; hpttl @h fields 1 f;
        hexpiretime @h fields 1 f; hpexpiretime @h fields 1 f
    """,
    "client": """
        setbit @s 1 1; bitop and @u @s @v; bitfield @s set u8 0 1; hmset @h f 1; hset @h f 1; hsetnx @h f 1;
        hdel @h f; hincrby @h f 1; hincrbyfloat @h f 1; unlink @s @u; del @s @u; renamenx @s @u; rename @s @u;
        copy @s @u; copy @s @u db 3; move @s 3; pexpireat @s 1; expireat @s 1; pexpire @s 900000; expire @s 900;
        persist @s; rpushx @l 1; lpushx @l 1; rpush @l 1; lpush @l 1; rpop @l; lpop @l; brpop @u @l 1;
        blpop @u @l 1; blmpop 1 2 @u @l left; lmpop 2 @u @l left; brpoplpush @l @u 1; rpoplpush @l @u;
        blmove @l @u left left 1; lmove @l @u left left; lset @l 0 1; ltrim @l 0 0; linsert @l before 1 2;
        lrem @l 0 1; spublish @c 1; publish @c 1; evalsha SHA 1 @s; eval SCRIPT 1 @s; script load SCRIPT; sadd @t 1;
        srem @t 1; smove @t @u 1; spop @t; sdiffstore @u @t @v; sunionstore @u @t @v; sinterstore @u @t @v;
        zadd @z 1 1; zincrby @z 1 1; zrem @z 1; zpopmax @z; zpopmin @z; bzpopmax @u @z 1; bzpopmin @u @z 1;
        bzmpop 1 2 @u @z min; zmpop 2 @u @z min; zdiffstore @u 2 @z @v; zinterstore @u 2 @z @v;
        zunionstore @u 2 @z @v; zremrangebylex @z - +; zremrangebyscore @z 0 9; zremrangebyrank @z 0 9;
        zrangestore @u @z 0 -1; sort @l by @w* get @v* store @u; xgroup create @x h 0; xack @x g 1-1;
        xclaim @x g c 0 1-1; xautoclaim @x g c 0 0; xreadgroup group g c streams @x >;
        xreadgroup group g c block 1 streams @x >; xadd @x * f 1; xtrim @x maxlen 0; xdel @x 1-1; xsetid @x 9-9;
        set @s 1; setnx @s 1; psetex @s 900000 1; setex @s 900 1; getset @s 1; getdel @s; getex @s; mset @s 1 @u 2;
        msetnx @u 1 @v 2; append @s 1; setrange @s 0 1; decrby @s 1; incrby @s 1; decr @s; incr @s; incrbyfloat @s 1;
        flushall; flushdb; restore @u 0 PAYLOAD; restore-asking @u 0 PAYLOAD; pfadd @u a; pfmerge @u @v;
        geoadd @z 0 0 a; geosearchstore @u @z frommember 1 byradius 1 m; georadius @z 0 0 1 m store @u;
        georadiusbymember @z 1 1 m store @u; hexpire @h 900 fields 1 f; hpexpire @h 900000 fields 1 f;
        hexpireat @h 1 fields 1 f; hpexpireat @h 1 fields 1 f; hpersist @h fields 1 f
    """,
    "admin": "swapdb 0 1; monitor",
}
EXAMPLES = [(role, each.strip()) for role, text in BY_ROLE.items() for each in text.split(";")]

READS_KEY = "return redis.call('get', KEYS[1])"
#: The commands that create the keys. All other keys are missing.
CREATING = {
    "s": ["set @s 1"],
    "l": ["rpush @l 1"],
    "h": ["hset @h f 1"],
    "t": ["sadd @t 1"],
    "z": ["zadd @z 1 1"],
    "x": ["xadd @x 1-1 f 1", "xgroup create @x g 0"],
}
#: These commands change the state of the connection, so the next command needs a new one.
STATEFUL = ("quit", "reset", "multi", "watch", "subscribe", "psubscribe", "ssubscribe", "monitor")


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    """The Redis port of a single node. The thousands of writes would be much slower on a cluster."""
    redis_port = free_port()
    with single_node(tmp_path_factory.mktemp("node"), auth_tokens=TOKENS_SETTING, redis_port=str(redis_port)) as port:
        wait_raised(port, {"Authorization": f"Bearer {ADMIN.secret}"})
        yield redis_port


@pytest.fixture
async def connect(port):
    """Returns a function that connects a user. The connections are closed after the test."""
    async with AsyncExitStack() as stack:

        async def connect(user):
            client = await redis_client_of(user, port)
            stack.push_async_callback(client.close)
            return client

        yield connect


async def reset_keys(admin, text):
    """Puts the keys of a command into their initial state, for both teams."""
    if letters := re.findall(r"@(\w)", text):
        lines = ["del @" + " @".join(letters), *(line for each in {*letters} for line in CREATING.get(each, ()))]
        commands = [line.replace("@", prefix).split() for prefix in (OWN, OTHER) for line in lines]
        *_, replies = await admin.together(("multi",), *commands, ("exec",))
        assert len(replies) == len(commands) and not any(isinstance(each, Refused) for each in replies), replies


async def alone(client, words):
    return await client(*words)


async def in_multi(client, words):
    *earlier, last = await client.together(("multi",), words, ("exec",))
    return next((reply for reply in earlier if isinstance(reply, Refused)), None) or last[0]


async def in_script(client, words):
    """The script declares no keys, so only the checks of its calls apply."""
    is_read = COMMANDS[words[0].upper().encode()].right == "reader"
    return await client("eval_ro" if is_read else "eval", "return redis.call(unpack(ARGV))", 0, *words)


def test_the_table_has_every_command():
    assert {text.split()[0] for _, text in EXAMPLES} == {command.name for command in COMMANDS.values()}


@pytest.mark.parametrize("role", BY_ROLE)
async def test_commands_allow_exactly_the_right_tokens(connect, role):
    admin = await connect(ADMIN)
    placeholders = {"SCRIPT": READS_KEY, "SHA": await admin("script", "load", READS_KEY), "PAYLOAD": encode(b"1")}
    clients = {user: await connect(user) for user in USERS}
    wrong = {}

    for text in (text for needed, text in EXAMPLES if needed == role):
        name = text.split()[0]
        command = COMMANDS[name.upper().encode()]
        ways = [alone] + [in_multi] * (command.on_staged is not None)
        ways += [in_script] * (command.on_staged is not None and not name.startswith(("eval", "script")))
        is_changed = True
        for prefixes, user, send in product(variants(text), USERS, ways):
            words = [placeholders.get(word, word) for word in (await filled(text, prefixes)).split()]
            if is_changed:
                await reset_keys(admin, text)
            needed = "admin" if user.is_limited and name in ("flushall", "flushdb") else role
            expected = "done" if user.may(needed, prefixes) else "NOAUTH" if user.role == "public" else "NOPERM"
            reply = await send(await connect(user) if name in STATEFUL else clients[user], words)
            is_changed = role != "reader" and not isinstance(reply, Refused)
            if outcome(name, reply) != expected:
                wrong[text, prefixes, user.name, send.__name__] = reply

    assert wrong == {}


def outcome(name, reply):
    """Returns the error code, or `done`. Four commands of the table are allowed, and then fail as they must."""
    if not isinstance(reply, Refused) or (name in ("auth", "hello", "discard", "exec") and "NOAUTH" not in reply):
        return "done"
    return reply.split()[0]
