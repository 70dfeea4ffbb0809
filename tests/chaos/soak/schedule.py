"""Plans the faults of the soak test: one in each interval, and each kind equally often."""

import random
from collections.abc import Iterator

from tests.chaos.faults import Fault, shuffled_rounds
from tests.chaos.soak.resources import WARM_UP_SECONDS

KINDS = ("kill", "freeze", "partition", "rolling restart", "wiped disk")
#: These faults leave the process running.
GENTLE = ("freeze", "partition")
#: A restart would hide a leak, so this node is restarted only at the beginning.
SURVIVOR = 0
#: A fault lasts for one of these shares of the interval: 1.2, 6 or 24 s of a minute.
SHARES = (0.02, 0.1, 0.4)
#: A shorter run has shorter intervals, so that it still meets each fault.
FAULT_SECONDS, FAULT_SECONDS_MIN = 60, 15


def schedule(seconds: float, can_cut: bool, chance: random.Random) -> Iterator[Fault]:
    interval_s = min(FAULT_SECONDS, max(FAULT_SECONDS_MIN, seconds / 60))
    kinds = shuffled_rounds([kind for kind in KINDS if kind != "partition" or can_cut], chance)
    for number in range(int(seconds / interval_s)):
        kind, at_s = next(kinds), (number + 0.25) * interval_s
        # The survivor restarts only in the first half of the warm-up, so its memory can settle afterwards.
        spared = SURVIVOR if at_s > WARM_UP_SECONDS / 2 and kind not in GENTLE else None
        yield Fault(kind, at_s, interval_s * chance.choice(SHARES), on_leader=chance.random() < 2 / 3, spared=spared)
