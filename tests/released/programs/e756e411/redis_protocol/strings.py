"""A Redis client that sends every command that the release supports."""

import shlex
import socket
from typing import Any

from tests.released.programs.shell import Shell
from tests.released.programs.told import Told

#: A node's Redis port is its HTTP port minus this number.
PORT_DISTANCE = 8_001 - 6_380
RELEASE_LOCK = 'if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) else return 0 end'

#: Commands are separated by newlines or semicolons. With the prefix `~`, only the reply's types are recorded.
STRINGS = """
FLUSHALL; SET s hello; GET s; GET none; SET s other NX; SET none 1 XX; SET s halo XX GET; SET s x EX 0; SET s
SET e 1 EX 600; SET e 2 KEEPTTL; ~TTL e; SET e 3 PX 600000 NX; SETNX n 1; SETNX n 2; SETEX e 600 4; PSETEX e 600000 5
GETSET e 6; TTL e; GETEX e EX 600; GETEX e PERSIST; GETDEL e; GETDEL e; MSET a 1 b 2; MSETNX b 3 c 4; MGET a b c
APPEND s !; STRLEN s; GETRANGE s 1 -2; SUBSTR s 0 1; SETRANGE s 7 x; GET s
INCR n; INCRBY n 10; DECR n; DECRBY n 3; INCRBYFLOAT n 0.5; INCR n; INCR s
"""
KEYS = """
FLUSHDB; RANDOMKEY; MSET k 1 l 2; EXISTS k l none; TOUCH k; TYPE k; TYPE none; DBSIZE; KEYS k*; COPY k m; COPY k m
RENAME m n; RENAME m n; RENAMENX n k; DEL n none; UNLINK l; RANDOMKEY; SCAN 0 MATCH k* COUNT 100; TTL k; PTTL none
EXPIRE k 600; EXPIRE k 60 GT; PEXPIRE k 60000 LT; ~PTTL k; ~EXPIRETIME k; ~PEXPIRETIME k; PERSIST k; EXPIRETIME k
EXPIREAT k 1; EXISTS k; SET k 1; PEXPIREAT k 1; GET k; LPUSH list 1; HSET hash a 1; NOSUCHCOMMAND
"""
TRANSACTIONS = """
MULTI; SET t 1; INCR t; GET t; EXEC; MULTI; SET t 5; DISCARD; GET t; EXEC; MULTI; SET t; EXEC; WATCH t; UNWATCH
"""
SCRIPTS = f"""
SET lock me NX PX 600000; SET lock you NX PX 600000; EVAL '{RELEASE_LOCK}' 1 lock you; EVAL '{RELEASE_LOCK}' 1 lock me
EVAL 'return {{1, "two", false, redis.call("incrby", KEYS[1], ARGV[1])}}' 1 counter 5
EVAL 'return redis.error_reply("MINE it failed")' 0; EVAL 'return (' 0; SCRIPT LOAD 'return 1'
EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0; SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db {"0" * 40}
EVALSHA {"0" * 40} 0; EVAL_RO 'return redis.call("get", KEYS[1])' 1 counter
EVALSHA_RO e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0; SCRIPT FLUSH
"""
CONNECTION = """
PING; PING hello; ECHO hello; ~TIME; SELECT 0; SELECT 1; AUTH any; CLIENT SETNAME me; CLIENT GETNAME; ~CLIENT ID
CLIENT SETINFO LIB-NAME program; ~CLIENT INFO; ~INFO; ~CONFIG GET maxmemory-policy; ~COMMAND COUNT; COMMAND INFO get
~ROLE; ~SENTINEL GET-MASTER-ADDR-BY-NAME mufakat; ~SENTINEL SENTINELS mymaster
SUBSCRIBE +switch-master; UNSUBSCRIBE; PSUBSCRIBE *; PUNSUBSCRIBE; ~HELLO 2; ~HELLO 3; GET none; RESET; GET none; QUIT
"""


class Connection:
    """Records each reply with its RESP type, because clients treat `+OK`, `$OK`, `:1` and `$1` differently."""

    def __init__(self, address: str, told: Told) -> None:
        port = int(address.rpartition(":")[2]) - PORT_DISTANCE
        with socket.create_connection(("127.0.0.1", port), timeout=30) as connection:
            self.file = connection.makefile("rwb")
        self._told = told

    def play(self, script: str) -> None:
        for command in filter(None, map(str.strip, script.replace("\n", ";").split(";"))):
            reply = self.ask(command.removeprefix("~"))
            self._told(command, _types_of(reply) if command.startswith("~") else reply)

    def ask(self, command: str) -> Any:
        words = [word.encode() for word in shlex.split(command)]
        self.file.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
        self.file.flush()
        return self.read()

    def read(self) -> Any:
        """Reads one reply. An aggregate becomes a list that starts with its header, and an error becomes its code."""
        line = self.file.readline().decode().removesuffix("\r\n")
        kind, rest = line[0], line[1:]
        if kind in "$=" and rest != "-1":
            return kind + self.file.read(int(rest) + 2)[:-2].decode()
        if kind in "*%~>" and rest != "-1":
            return [line, *(self.read() for _ in range(int(rest) * (2 if kind == "%" else 1)))]
        return line.split()[0] if kind == "-" else line


def _types_of(reply: Any) -> Any:
    return [_types_of(each) for each in reply] if isinstance(reply, list) else reply[0]


def program(shell: Shell) -> None:
    first, second = (Connection(address, shell.told) for address in shell.addresses[:2])
    with first.file, second.file:
        shell.told("the commands", dict.fromkeys(sorted(row[1] for row in first.ask("COMMAND")[1:]), ""))
        for script in (STRINGS, KEYS, TRANSACTIONS, SCRIPTS):
            first.play(script)

        first.play("WATCH t")
        second.play("SET t changed")
        first.play("MULTI; SET t mine; EXEC; GET t")

        shell("cache put shared '{\"name\": \"Arya\"}'")
        first.play("GET shared; SET number 7; SET text seven")
        for key in ("number", "text"):
            shell(f"cache get {key}", prints=True)

        second.play("~HELLO 3; CLIENT TRACKING ON; GET t")
        first.play("SET t invalidated")
        shell.told("the invalidation", second.read())
        # The number of rows depends on which node is the master.
        shell.told("SENTINEL MASTERS", _types_of(first.ask("SENTINEL MASTERS")[1]))
        first.play(CONNECTION)
