"""The `mufakat` command. This package has the client commands. The server package adds those that run a cluster.

    entry, commands           entry point, and dispatch of a command line
    lock/, queue/, cache, ... the commands: their arguments and their output
    control/                  the commands that partition nodes and transfer the leadership
    connection                finds the cluster and sends requests to it
    shortcut                  a quick way to the cluster on this host
    site                      sends requests to specific nodes, through one reachable port
    reports, cluster_view     interpret the `/status` of one node and of all; the server's launcher uses them, too
    elections, findings       the election timeline of `watch`, and the checks of `doctor`
    guard/                    a helper process that stops the program of `lock run` when the lock ends
    reloading                 restarts `worker --reload` when a file changes
    live                      views that refresh, and `--watch`
    output                    prints tables, values and JSON, and escapes control characters
    values, text              parse durations, commands and values, and decode files
    advice                    rewrites suggested commands for make and Compose
    errors                    errors and their exit codes

A shell script pays for each import in every call. So a command imports its modules late, and only those that it uses.
"""

#: The commands in `control/`, which have their own heading in `mufakat --help`.
CONTROL_COMMANDS = {
    "partition": "Cut nodes off from their peers for a limited time.",
    "heal": "End partitions.",
    "transfer-leader": "Move the leadership of a group to another node.",
}
#: The client commands and their summaries in `mufakat --help`.
COMMANDS = {
    "lock": "Acquire, release and inspect locks.",
    "queue": "Send and receive messages, and manage queues.",
    "cache": "Read and write values, and watch them.",
    "worker": "Run the workers of a Python module.",
    "status": "Show the state and the role of every node.",
    "watch": "Show the nodes and their elections, live.",
    "top": "Show how busy the cluster is, live.",
    "doctor": "Find problems in a cluster and suggest fixes.",
    "bench": "Load the cluster, and verify that it loses nothing.",
    "completion": "Print the completion script for a shell.",
    **CONTROL_COMMANDS,
}
#: The module of each client command. It defines a click command named `command`.
MODULES = {name: f"{__name__}.{name}{'.commands' if name in ('lock', 'queue', 'bench') else ''}" for name in COMMANDS}
MODULES |= {name: f"{__name__}.control.{name.replace('-', '_')}" for name in CONTROL_COMMANDS}
