"""The process that forks the commands imports this module. Each command inherits the sockets of the fork servers."""

import gc

from mufakat_server.services.tools.launcher.backends import local
from tests.cluster import forks

for replica in ("1", "2", "3"):
    forks.server_for(replica)
local.spawn = forks.spawn
# Otherwise the first garbage collection of each command would copy all shared memory.
gc.freeze()
