"""Uses the new commands and flags for locks, queues and the cache."""

from tests.released.programs.shell import Shell


def program(shell: Shell) -> None:
    shell("lock acquire master --owner me --ttl 600 --value host-a --every 365d")
    shell("lock watch master --count 1 --json")
    for _ in range(2):
        shell("lock run --every 365d --value host-a yearly -- echo ran", prints=True)
    shell("cache incr visits --initial-ttl 600", prints=True)
    shell("queue send drained 1")
    shell("queue run --drain 5 --idle 1 drained -- cat", prints=True)
    shell("export --stream-encoding new $folder/streams.rdb")
    shell("bench --seconds 1 --clients 1 --rate 5 --size 16 --prefix load:")
