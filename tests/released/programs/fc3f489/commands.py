"""Operates a running cluster with the `mufakat` commands, and leaves the cluster running."""

from tests.released.programs.shell import Shell


def program(shell: Shell) -> None:
    shell("status")
    shell("status --json")
    shell("member list")
    shell("member list --group lock --node $node")
    shell("member add --group lock --node $node node9 127.0.0.1:9")
    shell("member remove --group lock --node $node node9")
    shell("logs --lines 1 node1")
    with shell.until_interrupted("logs --follow --lines 1") as next_line:
        next_line()
    shell("backup --group lock $folder/then.backup --node $node")
    shell("kill-leader --group queue")
    shell("start node1 node2 node3")
    shell("stop node3")
    shell("start node3")
    shell("repair node1")
    shell("wal verify $data")
    shell("wal dump $data/lock")
    shell("restore $folder/then.backup --topology combined")
    shell("serve --client-port none")
