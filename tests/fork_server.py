"""Imports the modules in its arguments, and forks a Python program for each request of `tests.forking`.

Requests arrive on standard input, a Unix socket. Each has a connection and the descriptors that the program inherits.
The connection carries a JSON line that describes the program. The replies on it are the program's process id and,
later, its exit code.
"""

import gc
import io
import json
import os
import runpy
import signal
import socket
import sys
from contextlib import suppress
from importlib import import_module
from types import ModuleType

#: A connection, the standard streams, and one more descriptor.
DESCRIPTORS_MAX = 5


def fork_for_each_request() -> list[int]:
    """Returns only in a fork, with the descriptors of its request. The server exits when its client does."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    with socket.socket(fileno=os.dup(0)) as requests:
        while descriptors := socket.recv_fds(requests, 1, DESCRIPTORS_MAX)[1]:
            if not os.fork():
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                return descriptors
            for each in descriptors:
                os.close(each)
    os._exit(0)


def become_program(connection: int, *inherited: int) -> list[str]:
    """Forks again, and returns only in the program, with its command line. The parent reports the exit code."""
    with open(connection) as lines:
        words, environ, folder, has_own_session, numbers = json.loads(lines.readline())
        if pid := os.fork():
            # A reader of a pipe must see its end when the program closes it.
            for each in inherited:
                os.close(each)
            code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
            with suppress(ConnectionError):
                os.write(connection, b"%d\n" % code)
            os._exit(0)
        if has_own_session:
            os.setsid()
        # Only now can the test signal the process group.
        os.write(connection, b"%d\n" % os.getpid())
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environ)
    for number, each in zip(numbers, inherited, strict=True):
        if each != number:
            os.dup2(each, number)
            os.close(each)
    return words


def reopen_streams(*, is_buffered: bool) -> None:
    """Python has set up its streams for the files of the server."""
    sys.stdin = sys.__stdin__ = io.TextIOWrapper(io.BufferedReader(io.FileIO(0, closefd=False)), "utf-8")
    for number, name, errors in ((1, "stdout", "strict"), (2, "stderr", "backslashreplace")):
        file = io.FileIO(number, "w", closefd=False)
        stream = io.TextIOWrapper(io.BufferedWriter(file) if is_buffered else file, "utf-8", errors)
        stream.reconfigure(line_buffering=number == 2 or file.isatty(), write_through=not is_buffered)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def run(words: list[str]) -> None:
    """Runs `python WORDS`, which is `[-u | -P] (FILE | -c CODE | -m MODULE) ARGUMENTS`."""
    sys.orig_argv = [sys.executable, *words]
    reopen_streams(is_buffered=words[0] != "-u" and not os.environ.get("PYTHONUNBUFFERED"))
    sys.argv = words[words[0] in ("-u", "-P") :]
    main = sys.modules["__main__"] = ModuleType("__main__")
    if sys.argv[0] == "-c":
        sys.path.insert(0, "")
        code = compile(sys.argv.pop(1), "<string>", "exec")
    elif sys.argv[0] == "-m":
        sys.path[:0] = [] if words[0] == "-P" else [os.getcwd()]
        runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)
        return
    else:
        main.__file__ = os.path.abspath(sys.argv[0])
        sys.path.insert(0, os.path.dirname(main.__file__))
        with open(main.__file__, "rb") as file:
            code = compile(file.read(), main.__file__, "exec")
    exec(code, vars(main))


if __name__ == "__main__":
    # After Ctrl-C, the fixtures still wait for the exit codes.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    gc.disable()
    for module in sys.argv[1:]:
        import_module(module)
    # Otherwise each program's first collection would copy all shared memory.
    gc.freeze()
    gc.enable()
    run(become_program(*fork_for_each_request()))
