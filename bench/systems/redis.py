"""Adapter for one Redis server, alone or with two replicas. It uses RESP.

Redis replicates asynchronously. `WAIT` confirms that a replica has a write, but a failover may promote another
replica and lose the write. Neither setup therefore gives the guarantees of a Raft group.
"""

import tempfile
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from hashlib import sha1
from itertools import count
from pathlib import Path

from bench.scenarios import REDIS, REPLICATED_REDIS
from bench.systems import KEYS, LOCK_CYCLE, QUEUE_CYCLE, READ, WRITE
from bench.systems.programs import FIRST_PORT, from_debian, running, wait_until
from bench.users import Address, Refused, Work, do

WAIT_MS = 5_000
#: Longer than any measurement.
LOCK_MS = b"3600000"

#: Lua script that releases a lock only for its holder.
RELEASE = b'if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) end return 0'
RELEASE_SHA1 = sha1(RELEASE).hexdigest().encode()


def answer_length(received: bytes, begin: int = 0) -> int:
    """Returns the end offset of the RESP reply that starts at `begin`, or 0 if the reply is incomplete."""
    end = received.find(b"\r\n", begin) + 2
    if end < 2:
        return 0
    kind = received[begin : begin + 1]
    if kind in b"$*" and (size := int(received[begin + 1 : end - 2])) >= 0:
        if kind == b"$":
            end += size + 2
        else:
            for _ in range(size):
                if not (end := answer_length(received, end)):
                    return 0
    return end if len(received) >= end else 0


def command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


TAKE = command(b"XREADGROUP", b"GROUP", b"workers", b"one", b"COUNT", b"1", b"STREAMS", b"queue", b">")


def ask(*commands: bytes) -> Generator[bytes, bytes, list[bytes]]:
    """Sends the commands as a pipeline and returns their replies."""
    answers = [(yield b"".join(commands))]
    for _ in commands[1:]:
        answers.append((yield b""))
    if refused := [answer for answer in answers if answer.startswith((b"-", b"$-1"))]:
        raise Refused(refused[0].decode())
    return answers


class Redis:
    """Implements `Adapter`. Clients connect only to the primary."""

    greet = None
    answer_length = staticmethod(answer_length)

    def __init__(self, *, replicated: bool) -> None:
        self.name = REPLICATED_REDIS if replicated else REDIS
        self.works = {WRITE: self._write, LOCK_CYCLE: self._lock_cycle, QUEUE_CYCLE: self._queue_cycle}
        if not replicated:
            # Replicas make no difference to a read.
            self.works[READ] = self._read
        self._replicated = replicated
        self._numbers = count()

    @contextmanager
    def running(self, nodes: int, first_port: int = FIRST_PORT) -> Iterator[Sequence[Address]]:
        """Starts the primary. The replicated setup also starts `nodes - 1` replicas."""
        program = from_debian("redis-server", "redis-server")
        address = ("127.0.0.1", first_port)
        replicas = nodes - 1 if self._replicated else 0
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="redis-")))
            for port in range(first_port, first_port + 1 + replicas):
                (folder / str(port)).mkdir()
                options = {
                    "bind": "127.0.0.1",
                    "port": port,
                    "dir": folder / str(port),
                    "save": "",
                    "appendonly": "yes",
                    "appendfsync": "always",
                    "repl-diskless-sync-delay": 0,
                }
                words = [str(word) for name, value in options.items() for word in (f"--{name}", value)]
                if port != first_port:
                    words += ["--replicaof", "127.0.0.1", str(first_port)]
                stack.enter_context(running((program, *words), folder / f"{port}.log"))
            wait_until(lambda: _replicas(address) == replicas, "Redis")
            do(self._prepare(), address, answer_length)
            yield [address]

    def _prepare(self) -> Work:
        yield from ask(command(b"SCRIPT", b"LOAD", RELEASE))
        yield from ask(command(b"XGROUP", b"CREATE", b"queue", b"workers", b"0", b"MKSTREAM"))

    def _change(self, *commands: bytes) -> Generator[bytes, bytes, list[bytes]]:
        """Sends write commands and returns their replies. The replicated setup also waits for one replica."""
        if not self._replicated:
            return (yield from ask(*commands))
        *answers, received = yield from ask(*commands, command(b"WAIT", b"1", b"%d" % WAIT_MS))
        if received == b":0\r\n":
            raise Refused(f"no replica has received it within {WAIT_MS} ms")
        return answers

    def _write(self, value: bytes, address: Address) -> Work:
        yield from self._change(command(b"SET", b"key-%d" % (next(self._numbers) % KEYS), value))

    def _read(self, value: bytes, address: Address) -> Work:
        yield from ask(command(b"GET", b"key-%d" % (next(self._numbers) % KEYS)))

    def _lock_cycle(self, value: bytes, address: Address) -> Work:
        holder = b"%d" % next(self._numbers)
        yield from self._change(command(b"SET", b"lock-" + holder, holder, b"NX", b"PX", LOCK_MS))
        (released,) = yield from self._change(command(b"EVALSHA", RELEASE_SHA1, b"1", b"lock-" + holder, holder))
        if released != b":1\r\n":
            raise Refused("the lock was lost")

    def _queue_cycle(self, value: bytes, address: Address) -> Work:
        yield from self._change(command(b"XADD", b"queue", b"*", b"value", value))
        (taken,) = yield from ask(TAKE)
        # The reply has one stream with one message: *1 *2 $5 queue *1 *2 $15 id
        message = taken.split(b"\r\n", 8)[7]
        yield from self._change(command(b"XACK", b"queue", b"workers", message), command(b"XDEL", b"queue", message))


def _replicas(address: Address) -> int:
    """Returns the number of online replicas."""

    def work() -> Work:
        (answer,) = yield from ask(command(b"INFO", b"replication"))
        return answer.count(b"state=online")

    return do(work(), address, answer_length) or 0
