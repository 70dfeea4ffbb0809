"""Invariants that are checked after every event. Each class names its source: a paper section or a known bug.

A check inspects only the changes (see tests/sim/observer.py), so all checks together cost less than the events.
"""

from tests.sim.invariants import elections, logs, members, replication, snapshots, times
from tests.sim.observer import observers_in

INVARIANTS = observers_in(elections, logs, members, replication, snapshots, times)
