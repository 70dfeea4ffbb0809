"""Meets the checks that keep a backup, an import and a start from succeeding in part."""

from tests.released.programs.shell import Shell

from ..redis_protocol.strings import Connection


def program(shell: Shell) -> None:
    imports(shell)
    shell("backup $folder/whole.zip")
    for file in ("whole.zip", "part.zip"):
        shell(f"backup --without cache $folder/{file}")
    shell("stop node1 node2 node3")
    shell("start node1 --timeout 1")
    shell("start node1 --allow-unready")
    shell("start node2 node3")


def imports(shell: Shell) -> None:
    client = Connection(shell.addresses[0], shell.told)
    with client.file:
        client.play("FLUSHALL")
        shell("cache put flag false")
        shell("export $folder/typed.rdb")
        client.play("FLUSHALL")
        for flags in ("", " --accept lost-types"):
            shell(f"import $folder/typed.rdb{flags}")
            client.play("GET flag")
