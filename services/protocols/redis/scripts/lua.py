"""Runs Lua scripts in a sandbox.

A script can use only the functions that `sandbox.lua` provides, and writes only to a buffer (`StagedChanges`). It
blocks the event loop, so `limits.lua` stops it after about 15 ms of CPU time. The script then starts over as a
*long run*, which pauses regularly to let other tasks run.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from lupa.lua51 import LuaError, LuaRuntime

from mufakat_server.common.system.memory import release_free_memory
from mufakat_server.services.cache.replicated.tables.scripts import digest_of
from mufakat_server.services.cache.request_limits import RequestLimits

from ..resp.replies import REDIS_VERSION, RedisError, double_text, encode_in_pieces
from ..staging.changes import StagedChanges
from ..staging.long_runs import NeedsLongRun
from ..staging.types import TooMuchWork
from .calls import call
from .inputs import RESP, simple_form
from .results import apply_tokens, line_of

#: Maximum total CPU time of the scripts in the first attempt at a command or transaction.
TIME_MS_MAX = 15
#: A long run pauses after this CPU time.
SLICE_S = 0.005
#: The unit, in seconds, in which `StagedChanges.script_steps` counts the time that scripts have used.
STEP_S = 1e-7
#: Reading the thread's CPU clock is slow. So it is read only at this interval, which a cheap stopwatch measures.
QUICK_SCRIPT_S = 1e-3
#: A script's memory can hold this many strings of the maximum length, which is never below `STRING_LIMIT_MIN`.
STRINGS_IN_MEMORY, STRING_LIMIT_MIN = 8, 2 << 20
#: The runtime is replaced if a script leaves more memory in use. A compiled script keeps its last `KEYS`.
RETAINED_BYTES_MAX = 16 << 20
#: Maximum length of source code. It is a quarter of the replicated script cache.
TEXT_BYTES_MAX = 1 << 20

#: The text for each code with which the sandbox stops a script.
_STOP_TEXTS = {
    "too_slow": "it takes too long",
    "long_string": "a string is too long",
    "large_command": "a command is too large",
    "large_reply": "its reply is too large",
}
#: Lua's own error for a failed allocation.
_NO_MEMORY = "not enough memory"
#: Indexes of the functions that `sandbox.lua` returns.
_RUN, _CHECK = 0, 1

_FOLDER = Path(__file__).parent
_SANDBOX = (_FOLDER / "sandbox.lua").read_bytes()
#: Parts of the sandbox, and libraries for scripts.
_PARTS, _LIBRARIES = (
    {name: (_FOLDER / f"{name.decode()}.lua").read_bytes() for name in names}
    for names in (
        (b"functions", b"limits", b"matcher", b"patterns", b"replies", b"strings", b"varargs"),
        (b"bit", b"cjson", b"cmsgpack", b"struct"),
    )
)
_FLAGS = frozenset({"no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"})


class ScriptRejected(RedisError):
    """A script did not start, for example because of a syntax error."""


class Interpreter:
    """The Lua interpreter of one node. The runtime is created when the first script runs.

    The Python callbacks never raise, because a script could catch the exception.

    Args:
        seed: the seed of `math.random`.
        stopwatch_s: a cheap clock that times short scripts. A simulation stops this clock, to stay repeatable.
    """

    def __init__(self, seed: int, stopwatch_s: Callable[[], float] = time.perf_counter) -> None:
        self._seed, self._stopwatch_s = seed, stopwatch_s
        #: Callbacks must not keep their own reference to this runtime, so that it can be freed after a fatal error.
        self._lua: LuaRuntime | None = None
        #: The functions of `sandbox.lua` that run a script and check a script.
        self._functions: tuple[Any, Any]
        self._stage: StagedChanges | None = None
        self._is_read_only = False
        self._memory_max = 0
        #: The keys and the arguments of the current script.
        self._inputs: Sequence[list[bytes]] = ()
        #: The rest of the RESP text that the sandbox is reading, and the stack on which the script's reply is built.
        self._pieces: Iterator[bytes] = iter(())
        self._results: list[Any] = []
        #: In a long run, its CPU clock at the start of the current script.
        self._began_s = 0.0
        #: Time budget of the current script, and its deadline by the thread's CPU clock. The deadline is None until
        #: `_may_continue` first reads that clock.
        self._given_s = 0.0
        self._end_s: float | None = None
        #: The stopwatch's time at the start of the current script, or at its last time check.
        self._checked_s = 0.0
        #: The error to raise after a callback has stopped the current script.
        self._stopped: Exception | None = None

    def run(
        self,
        staged: StagedChanges,
        text: bytes,
        digest: str,
        keys: list[bytes],
        arguments: list[bytes],
        *,
        is_read_only: bool = False,
    ) -> Any:
        """Runs a script and returns its reply. Raises `RedisError` if the script fails. If the script itself returns
        an error reply, that is a normal result, and the script's writes are kept."""
        limits, count = staged.limits, max(len(keys), len(arguments))
        if count > limits.items:
            raise ScriptRejected("ERR " + limits.exceeded("items", f"the script has {count} keys or arguments"))
        flags = _flags(text)
        if is_read_only and flags is not None and "no-writes" not in flags:
            raise ScriptRejected("ERR Can not execute a script with write flag using *_ro command.")
        self._is_read_only = is_read_only or "no-writes" in (flags or ())
        return self._execute(staged, _RUN, digest, text, [keys, arguments])

    def check(self, staged: StagedChanges, text: bytes) -> None:
        """Raises `RedisError` if the text is not a valid script. Compiling has the same time limit as running."""
        _flags(text)
        self._execute(staged, _CHECK, digest_of(text), text, [])

    def _execute(self, staged: StagedChanges, function: int, digest: str, text: bytes, inputs: list[Any]) -> Any:
        """Calls a function of the sandbox within the limits, and returns its reply."""
        limits, long_run = staged.limits, staged.long_run
        left_s = (TIME_MS_MAX if long_run is None else limits.script_ms) / 1000 - staged.script_steps * STEP_S
        if left_s <= 0:
            if long_run is None:
                raise NeedsLongRun
            what = "the scripts of this transaction take too long in total (milliseconds of processor time)"
            raise ScriptRejected("ERR " + limits.exceeded("script_ms", what))
        string_bytes = _string_bytes_max(limits)
        sizes = string_bytes, STRINGS_IN_MEMORY * string_bytes, limits.data_bytes
        self._memory_max = self._start().get_memory_used(total=True) + STRINGS_IN_MEMORY * string_bytes
        self._stage, self._inputs = staged, inputs
        self._given_s, self._end_s = left_s, None
        self._began_s = 0.0 if long_run is None else long_run.cpu_s()
        began_s = self._checked_s = self._stopwatch_s()
        try:
            try:
                has_started, problem = self._functions[function](digest.encode(), text, *sizes)
            except LuaError as error:
                # The first line is the error, and the other lines are a traceback.
                self._stopped = self._stopped or _limit_error(staged, str(error).partition("\n")[0])
            elapsed_s = self._stopwatch_s() - began_s
            staged.blocked_s += elapsed_s if long_run is None else 0.0
            spent_s = min(elapsed_s, QUICK_SCRIPT_S)
            if self._end_s is not None:
                spent_s += left_s - self._total_left_s()
            staged.script_steps += int(spent_s / STEP_S)
            # A stopped script may have left the runtime in any state.
            if self._stopped is not None or self._start().get_memory_used() > RETAINED_BYTES_MAX:
                self._discard()
            if self._stopped is not None:
                raise self._stopped
            if long_run is not None:
                # A transaction can have many scripts that are each too short to pause.
                staged.spend(int(min(spent_s, QUICK_SCRIPT_S) / STEP_S))
            if problem is not None:
                raise (RedisError if has_started else ScriptRejected)(line_of(problem))
            return self._results[0] if self._results else None
        finally:
            self._stage, self._stopped, self._pieces, self._results = None, None, iter(()), []
            self._inputs = ()

    def _discard(self) -> None:
        """Frees the runtime. Closing it cannot pause, so the collector first frees the script's objects in steps."""
        # Closing the runtime runs finalizers that call into Python.
        self._unlimit_memory()
        runtime, self._lua = self._start(), None
        del self._functions
        # The next runtime must not repeat the random numbers of this one.
        self._seed = self._seed * 48271 % (2**31 - 1)
        if runtime.get_memory_used() <= RETAINED_BYTES_MAX:
            return
        collect = runtime.globals().collectgarbage
        # The first cycle may have begun while the objects were in use.
        for _ in range(2):
            while not collect(b"step"):
                # A large allocation makes glibc merge the freed blocks. It would otherwise merge millions at once.
                bytes(4096)
                self._pause_if_due()
        del collect, runtime
        release_free_memory()

    def _start(self) -> LuaRuntime:
        if self._lua is None:
            self._lua = LuaRuntime(
                encoding=None,
                attribute_filter=_no_attribute,
                register_eval=False,
                register_builtins=False,
                unpack_returned_tuples=True,
                max_memory=0,
            )
            parts, libraries = (
                self._lua.table_from({name: self._lua.compile(text) for name, text in texts.items()})
                for texts in (_PARTS, _LIBRARIES)
            )
            self._functions = self._lua.execute(
                _SANDBOX,
                self._call,
                self._input,
                self._next_piece,
                self._put,
                self._sha1,
                self._double_text,
                self._limit_memory,
                self._unlimit_memory,
                self._may_continue,
                TEXT_BYTES_MAX,
                self._seed,
                REDIS_VERSION.encode(),
                parts,
                libraries,
            )
        return self._lua

    def _total_left_s(self) -> float:
        long_run = None if self._stage is None else self._stage.long_run
        now_s = time.thread_time() if long_run is None else long_run.cpu_s()
        if self._end_s is None:
            self._end_s = (now_s if long_run is None else self._began_s) + self._given_s
        return self._end_s - now_s

    def _may_continue(self) -> bool:
        """Returns False to stop the script. A long run may pause here."""
        # An endless script must end even if the stopwatch stands still.
        if 0 < self._stopwatch_s() - self._checked_s < QUICK_SCRIPT_S:
            return True
        self._pause_if_due()
        self._checked_s = self._stopwatch_s()
        return self._stopped is None and self._total_left_s() > 0

    def _pause_if_due(self) -> None:
        long_run = None if self._stage is None else self._stage.long_run
        if long_run is not None and long_run.cpu_s() - long_run.resumed_s >= SLICE_S:
            try:
                long_run.pause()
            except Exception as error:
                self._stopped = self._stopped or error

    def _limit_memory(self) -> None:
        if self._lua is not None:
            self._lua.set_max_memory(self._memory_max)

    def _unlimit_memory(self) -> None:
        if self._lua is not None:
            self._lua.set_max_memory(0)

    def _sha1(self, text: bytes) -> bytes:
        self._unlimit_memory()
        return digest_of(text).encode()

    def _double_text(self, number: float) -> bytes:
        self._unlimit_memory()
        # lupa passes a whole number as an `int`.
        return double_text(float(number))

    def _input(self, index: int) -> tuple[Any, ...]:
        self._unlimit_memory()
        return simple_form(self._inputs[index], 2) or self._resp_form(self._inputs[index], 2)

    def _resp_form(self, reply: Any, protocol: int) -> tuple[Any, ...]:
        self._pieces = encode_in_pieces(reply, protocol)
        return RESP, next(self._pieces)

    def _next_piece(self) -> bytes:
        self._unlimit_memory()
        return next(self._pieces)

    def _put(self, *tokens: Any) -> None:
        apply_tokens(self._results, tokens)

    def _call(self, protocol: int, *given: Any) -> tuple[Any, ...] | None:
        """Runs a Redis command for a script. Returns the reply (see `inputs.py`), or None to stop the script."""
        self._unlimit_memory()
        # A long command arrives as one table.
        words = [*given] if type(given[0]) is bytes else [*given[0].values()]
        # A traceback must not keep that table. Releasing it uses its coroutine, which Lua may have freed by then.
        del given
        assert self._stage is not None, "a script runs"
        try:
            reply = call(self._stage, words, self._is_read_only)
        except Exception as error:
            if isinstance(error, TooMuchWork) or not isinstance(error, RedisError):
                self._stopped = error
                return None
            reply = error.with_traceback(None)
        if self._stopwatch_s() - self._checked_s > QUICK_SCRIPT_S and not self._may_continue():
            self._stopped = self._stopped or _limit_error(self._stage, "too_slow")
            return None
        return simple_form(reply, protocol) or self._resp_form(reply, protocol)


def _string_bytes_max(limits: RequestLimits) -> int:
    return max(limits.command_bytes // 4, limits.value_bytes, STRING_LIMIT_MIN)


def _limit_error(staged: StagedChanges, cause: str) -> Exception:
    """Returns the error for a script that the sandbox has stopped. `cause` is a code, or an error of Lua."""
    limits, what = staged.limits, f"ERR the script was aborted: {_STOP_TEXTS.get(cause, cause)}"
    if cause == "too_slow":
        if staged.long_run is None:
            return NeedsLongRun()
        return RedisError(limits.exceeded("script_ms", f"{what} (milliseconds of processor time)"))
    if cause in ("long_string", _NO_MEMORY):
        size = _string_bytes_max(limits) * (STRINGS_IN_MEMORY if cause == _NO_MEMORY else 1)
        what += f". The maximum of {size} bytes depends on the limit for the bytes of a command"
    elif cause not in ("large_command", "large_reply"):
        return RedisError(what)
    return RedisError(limits.exceeded("command_bytes", what))


def _no_attribute(of: object, name: object, is_setting: bool) -> None:
    raise AttributeError("scripts cannot access Python objects")


def _flags(text: bytes) -> set[str] | None:
    """Returns the flags of the script's shebang, such as `#!lua flags=no-writes`, or None without a shebang. Raises
    `RedisError` if the shebang is invalid or the script is too long."""
    if len(text) > TEXT_BYTES_MAX:
        raise ScriptRejected(f"ERR a script can have at most {TEXT_BYTES_MAX} bytes; pass data as arguments")
    if not text.startswith(b"#!"):
        return None
    line, end, _ = text.partition(b"\n")
    if not end:
        raise ScriptRejected("ERR Invalid script shebang")
    engine, *options = line.decode("utf-8", "replace").split()
    if engine != "#!lua":
        raise ScriptRejected(f"ERR Unexpected engine in script shebang: {engine}")
    flags: set[str] = set()
    for option in options:
        name, _, value = option.partition("=")
        if name != "flags":
            raise ScriptRejected(f"ERR Unknown lua shebang option: {option}")
        flags.update(filter(None, value.split(",")))
    unknown = flags - _FLAGS
    if unknown:
        raise ScriptRejected(f"ERR Unexpected flag in script shebang: {min(unknown)}")
    return flags
