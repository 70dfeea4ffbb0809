"""The `mufakat bench` command, which loads a cluster and verifies the acknowledged writes.

commands     the options
run          the phases of a run, and the signals that end it
report       the live view and the summary
workloads/   the operations on locks, messages and values, with their checks and their cleanup
room         reads how full the cache is
sender       sends each request once
generator    runs the clients, at full speed or at a fixed rate; the repository's benchmarks use it, too
tally        counts operations and latencies in bounded memory
"""
