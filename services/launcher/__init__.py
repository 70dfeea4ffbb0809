"""Running a whole cluster on one machine: what the `mufakat` command does besides `serve`.

The nodes know nothing of this package. It starts, stops and inspects them from outside, through processes or
containers and through their HTTP routes.

    home, settings, topology     what is known about the cluster, from any shell; earlier: what fc3f489 knew of it
    backend, local, containers   the two ways to run nodes; processes, engine, compose_files: what these use
    access, probe, calls, roster what its nodes say, and which nodes belong to it by that
    lifecycle, nodes, members,   what the commands do
    status, configuring, repair, backups, restoring, recovering, certificates
"""
