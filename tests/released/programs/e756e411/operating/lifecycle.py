"""Operates a cluster with the `mufakat` commands. The cluster must be running, and is stopped at the end."""

import json
from shutil import copytree

from tests.released.programs.shell import Shell


def program(shell: Shell) -> None:
    looks(shell)
    stops_and_kills_nodes(shell)
    changes_members(shell)
    sets_up(shell)
    backs_up(shell)
    shell("down")
    looks_into_data(shell)
    restores(shell)


def looks(shell: Shell) -> None:
    shell("up --topology combined --mode local --port-offset $port_offset")
    shell("member list")
    shell("member list --group lock --node $node")
    # Every log record has these fields in addition to the fields of its event.
    code, line = shell.run("logs --lines 1 --json node1")
    fields = [name in json.loads(line) for name in ("node", "event", "level", "logger", "timestamp")]
    shell.told("mufakat logs --lines 1 --json node1", [code, fields])
    shell("logs --lines 0")
    with shell.until_interrupted("logs --follow --lines 1") as a_line, shell.until_interrupted("logs -f") as another:
        a_line()
        another()


def stops_and_kills_nodes(shell: Shell) -> None:
    shell("stop node3")
    shell("kill node2")
    shell("start node2 node3")
    shell("kill-leader --group queue")
    shell("start node1 node2 node3")
    shell("stop node7")
    shell("repair node1")


def changes_members(shell: Shell) -> None:
    shell("member add --group lock --node $node node9 127.0.0.1:9")
    shell("member remove --group lock --node $node node9")
    shell("member remove node9")
    shell("scale --group lock 4")
    shell("scale 3")


def sets_up(shell: Shell) -> None:
    shell("config set MUFAKAT_LOG_LEVEL=warning")
    shell("config show --json")
    shell("config set MUFAKAT_LOG_LEVEL=")
    shell("config set MUFAKAT_NONE=1")
    shell("certs --days 30 --folder $folder/certs node1=127.0.0.1,localhost node2")
    shell("serve --client-port none")


def backs_up(shell: Shell) -> None:
    shell("lock acquire kept --owner me")
    shell("backup --group lock $folder/lock.backup")
    shell("backup --group queue --node $node $folder/queue.backup")
    shell("backup $folder/none.backup")


def looks_into_data(shell: Shell) -> None:
    copytree(shell.folder / "home" / "combined" / "node1" / "data", shell.folder / "data")
    shell("wal verify $data")
    shell("wal dump $data/lock")
    shell("doctor --json --data-dir $data")
    shell("backup --group cache --id node1 --data-dir $data $folder/cache.backup")
    shell("recover --group lock --id node1 --yes $folder/data")
    shell("wal verify $folder/certs")


def restores(shell: Shell) -> None:
    shell("restore $folder/lock.backup")
    shell("restore --abandon")
    shell("down --wipe")
    shell("restore --topology combined $folder/lock.backup")
    nodes = "--cluster node1=127.0.0.1:9,node2=127.0.0.1:10"
    shell(f"restore --data-dir $folder/node1 {nodes} $folder/queue.backup")
    shell(f"restore --data-dir $folder/node2 {nodes} --life 0123456789abcdef $folder/queue.backup")
    shell("certs --use node1")
    shell("down --wipe")
    shell("status")
