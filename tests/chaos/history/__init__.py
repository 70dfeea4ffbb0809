"""Records the operations of clients on real nodes under faults, and lets Porcupine decide them. See README.md.

recording       the format of an operation, and the clients' names and clock
cache_clients   the operations of the cache in each protocol
cache           programs that read and write keys
locks           programs that take exclusive and shared locks
queues          programs that send, receive and acknowledge messages
sharing         checks that the cache was used with and without sharers
schedule        the order and the durations of the faults
run             runs the programs under the faults
porcupine       builds and runs the Go program in checker/, which has the models
bugs            three bugs: a stale read, a lock with two holders, and a lost message
planted_node    the `mufakat` command with one of these bugs
selftest        checks that the models reject the histories of these bugs
"""
