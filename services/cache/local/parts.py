"""Holds the state that the cache service has on one node. This state is not replicated."""

from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter

from mufakat_server.services.base.node.context import NodeContext

from .change_feed import Changes
from .coherence import Coherence
from .filling import FillCoordinator
from .history import PrefixHistory
from .outages import Outages
from .renewals import Renewals
from .sharing import Sharing
from .uses import UseReporter
from .write_batcher import WriteBatcher


@dataclass(frozen=True, slots=True)
class LocalCache:
    coherence: Coherence
    sharing: Sharing
    use_reporter: UseReporter
    write_batcher: WriteBatcher
    fills: FillCoordinator
    changes: Changes
    renewals: Renewals
    history: PrefixHistory
    outages: Outages


#: Only for a node that runs the cache service (`LocalServices`).
local_cache: Callable[[NodeContext], LocalCache] = attrgetter("services.cache")
