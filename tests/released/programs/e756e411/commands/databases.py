"""Uses the new flags of the `mufakat` commands. All nodes are stopped at the end."""

from tests.released.programs.shell import Shell


def program(shell: Shell) -> None:
    uses_a_database(shell)
    shell("lock acquire at-noon --period day --period-start 12:00")
    shell("lock run --once hour --period-start :30 hourly -- echo ran", prints=True)
    shell("queue set audited max_deliveries=5")
    shell("logs --audit --lines 1")
    shell("kill-leader --group queue --force")
    shell("start node1 node2 node3")
    shell("stop node1 --force")
    shell("kill node2 node3 --force")


def uses_a_database(shell: Shell) -> None:
    with shell.until_interrupted("cache watch visits --db 3 --json") as next_line:
        next_line()
        shell("cache put visits 1 --db 3")
        next_line()
    shell("cache incr visits --db 3")
    shell.told("the value in database 3", shell("cache get visits --db 3"))
    shell("cache get visits")
    shell("cache line visits --db 3")
    shell("cache lines --db 3")
    shell("cache delete visits --db 3")
    shell("cache get visits --db 3")
