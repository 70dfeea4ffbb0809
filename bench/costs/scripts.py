"""Measures the CPU time of large Redis scripts, and the longest time for which each blocks a node.

    python -m bench.costs.scripts [PART OF A NAME ...]

Each script runs as a long run with the default limits. The times include building its data and freeing its memory.
"""

import sys
from collections.abc import Callable
from typing import Any

import mufakat_server.services.protocols.redis.commands  # noqa: F401  # Registers the commands for scripts.
from mufakat_server.common.settings.config import Settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.replicated.tables.scripts import digest_of
from mufakat_server.services.protocols.redis.resp.replies import RedisError
from mufakat_server.services.protocols.redis.scripts.lua import Interpreter
from mufakat_server.services.protocols.redis.staging.changes import StagedChanges
from mufakat_server.services.protocols.redis.staging.long_runs import LongRun

_ITEMS = "local t = {} for i = 1, 2e5 do t[i] = 'job:' .. i * 7919 % 200003 end "
_JOB = "local t = {} for i = 1, 1e5 do t[i] = {id = i, name = 'user \"' .. i, tags = {'a', 'b'}} end "
_TEXT = "local s = ('some words, 123 '):rep(2^18) "
_VALUE = "local s = ('x'):rep(2^25) "

SCRIPTS = {
    "10,000,000 additions": "local n = 0 for i = 1, 1e7 do n = n + i end return n",
    "100,000 calls": "for i = 1, 1e5 do redis.call('echo', 'key:' .. i) end",
    "1,000,000 arguments, returned": "return ARGV",
    "1,000,000 tables": "local t = {} for i = 1, 1e6 do table.insert(t, {'a' .. i}) end return #t",
    "200,000 items: sort": _ITEMS + "table.sort(t)",
    "200,000 items: concat": _ITEMS + "return #table.concat(t, ',')",
    "100,000 objects: cjson": _JOB + "return #cjson.decode(cjson.encode(t))",
    "100,000 objects: cmsgpack": _JOB + "return #cmsgpack.unpack(cmsgpack.pack(t))",
    "20,000 similar strings": "local s, t = ('x'):rep(300), {} for i = 1, 2e4 do t[i] = s .. i .. s end",
    "4 MiB: gsub": _TEXT + "return #s:gsub('%d+', '<%0>')",
    "4 MiB: gmatch": _TEXT + "for word in s:gmatch('[^,]+') do end",
    "4 MiB: split with find": _TEXT + "local at = 0 repeat at = s:find(',', at + 1, true) until not at",
    "4 MiB: trim": _TEXT + "return #s:match('^%s*(.-)%s*$')",
    "32 MiB: find": _VALUE + "return s:find('%d') or s:find('xy')",
    "32 MiB: a .. b": _VALUE + "for i = 1, 30 do local a = s .. i end",
    "32 MiB: a < b": "local s = ('\\0'):rep(2^25) for i = 1, 3 do local a = s < s end",
    "32 MiB: upper, format": _VALUE + "return #('%q'):format(s:upper())",
    "32 MiB: cjson": _VALUE + "return #cjson.decode(cjson.encode({s .. '\\n'}))[1]",
    "32 MiB: cmsgpack": _VALUE + "return #cmsgpack.unpack(cmsgpack.pack({s}))[1]",
    "32 MiB: call, sha1hex": _VALUE + "return redis.sha1hex(redis.call('echo', s))",
    "endless doubling": "local s = 'x' while true do s = s .. s end",
    "endless table": "local t = {} for i = 1, 1e9 do t[i] = {} end",
}


class TimedRun(LongRun):
    """Records the CPU time before each pause, and continues at once."""

    def __init__(self) -> None:
        super().__init__()
        self.slices_s: list[float] = []

    def pause(self, until: object = None) -> None:
        self.slices_s.append(self.cpu_s() - self.resumed_s)
        self.resumed_s = self.cpu_s()


def new_context(**settings: Any) -> NodeContext:
    return NodeContext(Settings(**settings), Metrics(), "boot", {})


_CONTEXT = new_context()


def new_staged(find: Callable, context: NodeContext = _CONTEXT) -> StagedChanges:
    return StagedChanges(
        context, find, now_ms=1, interpreter=Interpreter(seed=1), find_script={}.get, subscribers=None
    )


def measure(text: bytes) -> str:
    arguments = [b"job:%d" % number for number in range(1_000_000 if b"ARGV" in text else 0)]
    staged, outcome = new_staged({}.get), ""
    staged.long_run = run = TimedRun()
    try:
        staged.interpreter.run(staged, text, digest_of(text), [], arguments)
    except RedisError as error:
        outcome = str(error).partition(". ")[0]
    run.pause()
    return f"{sum(run.slices_s):6.2f} s {max(run.slices_s) * 1000:6.0f} ms  {outcome}"


def main() -> None:
    print(f"{'script':30}    total  blocking")
    for name, text in SCRIPTS.items():
        if any(part in name for part in sys.argv[1:] or [""]):
            print(f"{name:30} {measure(text.encode())}", flush=True)


if __name__ == "__main__":
    main()
