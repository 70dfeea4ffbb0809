"""The command `mufakat`: the commands for data here, those that run a cluster from the server distribution.

    entry                     who answers a command line
    lock, queue, cache, ...   the commands: their names and arguments, and what they print
    asking                    where a command finds its cluster, and how it asks
    site                      all nodes, each asked for itself, and what they say put together
    elections, findings       what became of leaders, and what may be wrong
    running                   a command that runs while a lock is held, or for each message of a queue
    guard, guarded            the process that ends the command of `lock run` when the lock ends
    periods                   to which period a call with `--once` belongs
    live                      views that are drawn anew, and `--watch`
    showing                   tables, values and JSON, in which names from users do nothing to a terminal
    values                    what a user gives to be stored
    ended                     exit codes, each with its sentence

The package stands beside `mufakat`, for whatever is in there waits until aiohttp is imported.
"""

#: The commands for data, each a module of this package with a click command `command`, and what `mufakat --help`
#: says of it.
COMMANDS = {
    "lock": "Take locks, give them back, see who has them.",
    "queue": "Send messages, take them, look after queues.",
    "cache": "Read and write values, and watch them.",
    "status": "Show every node: whether it is ready, and who leads.",
    "watch": "Show the nodes and their elections, live.",
    "top": "Show how busy the cluster is, live.",
    "doctor": "Say what is wrong with a cluster, and what to do.",
    "completion": "Print what lets a shell complete these commands.",
}
