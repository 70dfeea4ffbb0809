"""Lists the Redis commands. No command was added."""

from importlib import import_module

from tests.released.programs.shell import Shell

Connection = import_module("tests.released.programs.34a1b20.redis_protocol").Connection


def program(shell: Shell) -> None:
    client = Connection(shell.addresses[0], shell.told)
    with client.file:
        shell.told("the commands", dict.fromkeys(sorted(row[1] for row in client.ask("COMMAND")[1:]), ""))
