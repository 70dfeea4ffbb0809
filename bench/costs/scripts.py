"""Measures the CPU time for which one Redis script can block a node.

    python -m bench.costs.scripts

Each script repeats one operation until the node aborts it. The time includes starting a new interpreter, which is
necessary after an abort.
"""

import time
from collections.abc import Callable
from contextlib import suppress

import mufakat_server.services.redis.commands  # noqa: F401  # Registers the commands for scripts.
from mufakat_server.common.config import Settings
from mufakat_server.common.metrics import Metrics
from mufakat_server.services.cache.replicated.scripts import digest_of
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.redis.long_runs import NeedsLongRun
from mufakat_server.services.redis.replies import RedisError
from mufakat_server.services.redis.scripts.lua import Interpreter
from mufakat_server.services.redis.staging import StagedChanges

ROUNDS = 3
_CONTEXT = NodeContext(Settings(), Metrics(), "boot", {})

#: The statement that each script repeats. `zeros` and `digits` are 500 kB strings, and `part` is a 200 kB string.
#: `numbers` has 2,000 numbers, `texts` has 5 copies of `part`, and `i` is the loop counter.
OPERATIONS = {
    "nothing": "",
    "a .. b": "local a = part .. i",
    "a < b": "local a = zeros < zeros",
    "a == b": "local a = part .. i == part .. -i",
    "text + 1": "local a = digits + 1",
    "table key": "local t = {} t[part .. i] = 1",
    "tonumber": "tonumber(digits)",
    "tostring": "tostring(i / 7)",
    "string.sub": "part:sub(2)",
    "string.byte": "part:byte(1, 7000)",
    "string.rep": "('x'):rep(2e5)",
    "string.format %s": "('%s%s%s'):format(part, part, part)",
    "string.format %q": "('%q'):format(part)",
    "string.find": "('x'):rep(1000):find('x-y')",
    "string.gmatch": "('x'):rep(1000):gmatch('x-y')()",
    "string.gsub": "part:gsub('x', 'y')",
    "table.insert in front": "table.insert(numbers, 1, i)",
    "table.remove in front": "table.remove(numbers, 1) numbers[#numbers + 1] = i",
    "table.concat": "table.concat(texts)",
    "table.sort": "table.sort(numbers, function(a, b) return a < b end)",
    "unpack": "local a = {unpack(numbers)}",
    "select": "select(-1, unpack(numbers))",
    "loadstring": "loadstring(('x = 1 '):rep(1000))",
    "cjson.encode": "cjson.encode({part, numbers})",
    "cjson.decode": "cjson.decode('[' .. ('1,'):rep(1000) .. '1]')",
    "cmsgpack.pack": "cmsgpack.pack(part, numbers)",
    "cmsgpack.unpack": "cmsgpack.unpack(cmsgpack.pack(numbers))",
    "struct.pack": "struct.pack('s', part)",
    "struct.unpack": "struct.unpack('s', part .. '\\0')",
    "bit.band": "bit.band(i, 255)",
    "redis.sha1hex": "redis.sha1hex(digits)",
    "redis.call": "redis.call('set', 'a', part)",
}

_PROGRAM = """
local zeros, digits, part, numbers, texts = ARGV[1], ARGV[2], ARGV[3], {{}}, {{}}
for i = 1, 2000 do numbers[i] = i * 7919 % 2003 end
for i = 1, 5 do texts[i] = part end
for i = 1, 1e9 do {} end
"""
_ARGUMENTS = [b"\0" * 500_000, b"1" * 500_000, b"x" * 200_000]


def measure_scripts() -> list[tuple[str, float]]:
    """Returns the name of each script and the highest CPU time of one `EVAL`, in seconds."""
    interpreter = Interpreter(seed=1)
    return [
        (name, max(_seconds(interpreter, _PROGRAM.format(text).encode()) for _ in range(ROUNDS)))
        for name, text in OPERATIONS.items()
    ]


def new_staged(find: Callable) -> StagedChanges:
    return StagedChanges(_CONTEXT, find, now_ms=1, interpreter=Interpreter(seed=1), find_script={}.get)


def _seconds(interpreter: Interpreter, text: bytes) -> float:
    draft = new_staged({}.get)
    draft.begin()
    began = time.thread_time()
    with suppress(RedisError, NeedsLongRun):
        interpreter.run(draft, text, digest_of(text), [], _ARGUMENTS)
    return time.thread_time() - began


def main() -> None:
    for name, seconds in measure_scripts():
        print(f"{name:24} {seconds * 1000:6.1f} ms")


if __name__ == "__main__":
    main()
