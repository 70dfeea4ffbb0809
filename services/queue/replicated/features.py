"""The state of the features. Each feature uses the store, but the store knows none of them."""

from .moves.state import Moves
from .schedules.state import Schedules
from .storage.store import QueueStore
from .sweeps.state import Sweeps


class Features:
    def __init__(self, store: QueueStore) -> None:
        self.moves = Moves()
        self.schedules = Schedules()
        self.sweeps = Sweeps(store.cutoffs)
