"""Creates the parts that run Redis commands. Each node of the cache has them, because a leader runs the writes of
all nodes even if its own port is off."""

from mufakat_server.services.base.node.context import NodeContext

from .local_reads import LocalReads
from .misses import Misses
from .views import Views
from .writes.field_sweeper import FieldSweeper
from .writes.forwarder import Forwarder
from .writes.receiver import Receiver
from .writes.stalls import StallRecords


class CommandRunners:
    def __init__(self, context: NodeContext) -> None:
        self.views = Views(context)
        self.receiver = Receiver(context, self.views, StallRecords(context))
        self.reads = LocalReads(context, self.views)
        self.misses = Misses(context)
        self.forwarder = Forwarder(context, self.receiver)
        self.field_sweeper = FieldSweeper(context, self.forwarder)
