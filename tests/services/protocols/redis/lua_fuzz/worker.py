"""The child process of the fuzzer. It reads one JSON string per line, runs it as a script, and prints the reply.

Arguments: the time limit of a script in milliseconds, and optionally OLD and NEW, which plant a bug in the sandbox.
"""

import asyncio
import json
import resource
import signal
import sys
from functools import partial

from bench.costs.scripts import new_context, new_staged
from mufakat_server.services.cache.replicated.tables.scripts import digest_of
from mufakat_server.services.protocols.redis.resp.replies import RedisError, encode
from mufakat_server.services.protocols.redis.scripts import lua
from mufakat_server.services.protocols.redis.staging.long_runs import LongRun

#: A signal ends the process if a script runs for this processor time. Such a script has escaped its time limit.
HANG_S = 5
RESIDENT_BYTES_MAX = 256 << 20
REPLY_BYTES_MAX = 200
#: With these settings, a script has 16 MiB of memory, which it can fill quickly.
SMALL_MEMORY = {"cache_command_bytes_max": 8 << 20, "cache_value_bytes_max": 1 << 20}


def plant(old: bytes, new: bytes) -> None:
    assert any(old in text for text in (lua._SANDBOX, *lua._PARTS.values())), "the sandbox has no such text"
    lua._SANDBOX = lua._SANDBOX.replace(old, new)
    lua._PARTS.update({name: text.replace(old, new) for name, text in lua._PARTS.items()})


def peak_bytes() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


async def main(script_ms: int) -> None:
    interpreter, first_bytes = lua.Interpreter(seed=1), peak_bytes()
    context = new_context(cache_script_ms_max=script_ms, **SMALL_MEMORY)
    for line in sys.stdin:
        text = json.loads(line).encode()
        staged = new_staged({}.get, context)
        staged.long_run = LongRun()
        signal.setitimer(signal.ITIMER_PROF, HANG_S)
        try:
            reply = await staged.long_run.run(partial(interpreter.run, staged, text, digest_of(text), [b"k"], [b"7"]))
        except RedisError as error:
            reply = error
        assert peak_bytes() - first_bytes < RESIDENT_BYTES_MAX, "scripts have escaped the memory limit"
        print(json.dumps(encode(reply, 3)[:REPLY_BYTES_MAX].decode("latin-1").strip()), flush=True)


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if sys.argv[2:]:
        plant(*map(str.encode, sys.argv[2:]))
    asyncio.run(main(int(sys.argv[1])))
