"""Tests Lua scripts that handle much data. Stock Lua is the reference."""

import traceback
from random import Random

import pytest

from bench.costs.scripts import TimedRun, new_staged
from mufakat_server.services.cache.replicated.tables.scripts import digest_of
from mufakat_server.services.protocols.redis.resp import replies
from mufakat_server.services.protocols.redis.resp.replies import RedisError
from mufakat_server.services.protocols.redis.scripts import inputs, lua
from mufakat_server.services.protocols.redis.staging.changes import TooMuchWork
from mufakat_server.services.protocols.redis.staging.long_runs import NeedsLongRun


def long_staged():
    staged = new_staged({}.get)
    staged.long_run = TimedRun()
    return staged


def run(text, *arguments, keys=(), staged=None):
    staged = staged or long_staged()
    return staged.interpreter.run(staged, text.encode(), digest_of(text.encode()), list(keys), list(arguments))


@pytest.mark.long
@pytest.mark.parametrize("count", [30_000, pytest.param(1_000_000, marks=pytest.mark.nightly)])
def test_many_arguments_enter_and_leave_a_script_with_pauses(count):
    words, staged = [b"job:%d" % number for number in range(count)], long_staged()

    assert run("return {#KEYS, ARGV}", *words, keys=words, staged=staged) == [count, words]
    assert len(staged.long_run.slices_s) > count / 10_000


def test_the_error_for_too_many_arguments_names_the_setting():
    with pytest.raises(lua.ScriptRejected, match=r"the limit is 1000000 \(raise MUFAKAT_CACHE_ITEMS_MAX"):
        run("return 1", *[b"a"] * 1_000_001)


def test_a_first_attempt_gives_up_while_it_reads_its_arguments():
    with pytest.raises(NeedsLongRun):
        run("return 1", *[b"a"] * 1_000_000, staged=new_staged({}.get))


@pytest.mark.nightly
def test_a_script_deletes_the_members_of_a_large_set():
    """Cache libraries invalidate a tag in this way."""
    keys, staged = [b"item:%d" % number for number in range(50_000)], long_staged()
    for first in range(0, len(keys), 1000):
        fill = "for _, key in ipairs(ARGV) do redis.call('set', key, 1) end redis.call('sadd', 'tag', unpack(ARGV))"
        run(fill, *keys[first : first + 1000], staged=staged)
        staged.begin()
    text = """
        local keys, count = redis.call('smembers', 'tag'), 0
        for at = 1, #keys, 5000 do count = count + redis.call('del', unpack(keys, at, at + 4999)) end
        return count
    """

    assert run(text, staged=staged) == len(keys)


def test_a_reply_can_be_split_at_any_byte(monkeypatch):
    words = [b"", b"\r\n", b"a", b"$3\r\nabcdefghij"]
    monkeypatch.setattr(lua, "simple_form", lambda reply, protocol: None)
    for size in range(1, 12):

        def in_pieces(reply, protocol, size=size):
            text = replies.encode(reply, protocol)
            return (text[at : at + size] for at in range(0, len(text), size))

        monkeypatch.setattr(lua, "encode_in_pieces", in_pieces)

        assert run("redis.call('rpush', 'a', unpack(ARGV)) return redis.call('lrange', 'a', 0, -1)", *words) == words


def random_reply(random, depth=0):
    if depth > 1 or random.random() < (0.9 if depth else 0.3):
        text = random.randbytes(random.randrange(9))
        return random.choice([text, text, text, None, -1, 2**63 - 1, 0.1, float("inf"), True, "OK", replies.NO_ARRAY])
    items = [random_reply(random, depth + 1) for _ in range(random.randrange(4))]
    named = {b"%d" % place: item for place, item in enumerate(items)}
    return random.choice([items, named, replies.Members(named), replies.Pairs(named.items())])


@pytest.mark.long
def test_a_script_receives_the_same_value_with_and_without_resp(monkeypatch):
    random, staged = Random(1), long_staged()
    longest = {b"%d" % place: b"" for place in range(inputs.ITEMS_MAX)}
    for reply in (longest, *(random_reply(random) for _ in range(500))):
        text = f"redis.setresp({random.choice((2, 2, 3))}) return cmsgpack.pack(redis.call('any'))"
        monkeypatch.setattr(lua, "call", lambda *_, reply=reply: reply)
        monkeypatch.setattr(lua, "simple_form", lambda *_: None)
        expected = run(text, staged=staged)
        monkeypatch.setattr(lua, "simple_form", inputs.simple_form)

        assert expected == run(text, staged=staged), reply


@pytest.mark.long
def test_a_script_handles_the_largest_value_and_returns_its_memory():
    value, staged = b"0123456789abcdef" * (2 << 20), long_staged()

    reply = run("return cmsgpack.unpack(cmsgpack.pack(redis.call('echo', ARGV[1]) .. '!'))", value, staged=staged)

    assert digest_of(reply) == digest_of(value + b"!")
    assert run("return collectgarbage('count')", staged=staged) < 2000


def test_unpack_returns_as_many_values_as_in_redis():
    words = [b"%d" % number for number in range(8000)]
    text = "assert(pcall(redis.call, 'rpush', 'a', unpack(ARGV))) return redis.call('lrange', 'a', 0, -1)"

    assert run(text, *words[1:]) == words[1:]
    with pytest.raises(RedisError, match="too many results to unpack"):
        run(text, *words)


def test_an_error_keeps_no_lua_table_alive(monkeypatch):
    monkeypatch.setattr(lua, "call", lambda *_: 1 / 0)

    with pytest.raises(ZeroDivisionError) as raised:
        run("coroutine.wrap(function() redis.call('del', unpack(ARGV)) end)()", *[b"a"] * 100)

    assert "<Lua table" not in repr([frame.f_locals for frame, _ in traceback.walk_tb(raised.tb.tb_next)])


def test_a_script_can_have_a_long_text():
    assert run("local n = 0 " + "n = n + 1 " * 100_000 + "return n") == 100_000


@pytest.mark.long
@pytest.mark.parametrize("lines", [300, pytest.param(6000, marks=pytest.mark.nightly)])
def test_functions_of_long_strings_return_the_same_results_as_stock_lua(lines):
    text = f"""
        local t = {{}}
        for i = 1, {lines} do t[#t + 1] = i / 4 t[#t + 1] = ('Some "words",\\n'):rep(i % 60) end
        local s = table.concat(t, ' ')
        return table.concat({{
            s:upper(), s:lower(), s:reverse(), s:rep(2), ('abc'):rep(50001), table.concat({{s, 1, s}}, s),
            table.concat(t, 7, 2, #t - 1), ('%q %5.2f%% %.3s %s'):format(s, 1, s, s), s:match('^%d*(.-)%s+$'),
            s:find(t[#t - 1], 1, true), s:gsub('(%d+)%.5', '%1%%%0'), s:gsub('["\\n]', {{['"'] = 1}}),
            s:gsub('o', '%0%0')
        }}, '|')
    """

    assert digest_of(run(text)) == digest_of(lua.LuaRuntime(encoding=None).execute(text))


@pytest.mark.parametrize(
    "catcher", ["pcall(f)", "xpcall(f, type)", "coroutine.resume(coroutine.create(f))", "load(f)"]
)
def test_a_script_cannot_catch_the_end_of_its_run(catcher, monkeypatch):
    for work, error in (
        ("while true do end", RedisError("ERR killed")),
        ("redis.pcall('get', 'a')", InterruptedError()),
        ("redis.pcall('get', 'a')", TooMuchWork.__new__(TooMuchWork)),
    ):
        staged, errors = long_staged(), [error]

        def fail_once(*_, errors=errors, **__):
            if errors:
                raise errors.pop()

        assert run("return 1", staged=staged) == 1
        staged.long_run.pause()
        monkeypatch.setattr(staged.long_run, "pause", fail_once)
        monkeypatch.setattr(lua, "call", fail_once)

        with pytest.raises(type(error)) as raised:
            run(f"local function f() {work} end {catcher} return 1", staged=staged)

        assert raised.value is error
        assert run("return 2", staged=staged) == 2
