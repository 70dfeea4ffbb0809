"""Uses the new features of the library without asyncio."""

from contextlib import closing

import mufakat.sync
from tests.released.programs.shell import Shell


def program(shell: Shell) -> None:
    with mufakat.sync.connect(shell.addresses) as mk:
        with mk.lock("leader", value="host-a").separate(), closing(mk.lock("leader").watch()) as changes:
            shell.told("Lock.watch", [[each.mode, each.value] for each in next(changes)])
        mk.cache().incr("count", initial_ttl=600)
        shell.told("Cache.get_versioned", mk.cache().get_versioned("count", type=int).value)
