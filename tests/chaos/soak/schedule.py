"""Plans the faults of the soak test: one in each interval, and each kind equally often."""

import random
from collections.abc import Iterator

from tests.chaos.faults import Fault, shuffled_rounds

#: Each fault that makes a node sick, and the cause that the nodes should report.
SICKNESSES = {"slow link": "slow_network", "hung disk": "stuck_disk", "wrong clock": "wrong_clock"}
#: These faults leave the process running.
GENTLE = ("freeze", "partition", *SICKNESSES)
KINDS = ("kill", "rolling restart", "wiped disk", *GENTLE)
#: A restart would hide a leak, so this node is never restarted.
SURVIVOR = 0
#: A fault lasts for one of these shares of the interval: 1.2, 6 or 24 s of a minute.
SHARES = (0.02, 0.1, 0.4)
#: The nodes need some time to notice a sickness, and to react.
SICK_SECONDS_MIN = 12
#: A shorter run has shorter intervals, so that it still meets each fault.
FAULT_SECONDS, FAULT_SECONDS_MIN = 60, 15


def schedule(seconds: float, can_cut: bool, chance: random.Random, interval_s: float = 0) -> Iterator[Fault]:
    interval_s = interval_s or min(FAULT_SECONDS, max(FAULT_SECONDS_MIN, seconds / 60))
    kinds = shuffled_rounds([kind for kind in KINDS if kind != "partition" or can_cut], chance)
    for number in range(int(seconds / interval_s)):
        kind, at_s = next(kinds), (number + 0.25) * interval_s
        spared = None if kind in GENTLE else SURVIVOR
        lasts_s = max(interval_s * chance.choice(SHARES), SICK_SECONDS_MIN if kind in SICKNESSES else 0)
        yield Fault(kind, at_s, lasts_s, on_leader=chance.random() < 2 / 3, spared=spared)
