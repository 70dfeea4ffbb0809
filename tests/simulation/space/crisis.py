"""Draws the faults of a seed in which something goes wrong while a returning follower copies the data."""

from dataclasses import dataclass
from random import Random

from tests.simulation.space.layout import MIB, Layout

#: The faults. The first one hits the returning follower.
HANG, LEADER_LOST, OTHER_LOST, RESTART = "disk hangs", "leader's disk lost", "follower's disk lost", "all restart"
FAULTS = (HANG, LEADER_LOST, OTHER_LOST, RESTART)
#: The follower's reason for not being ready at the moment of the fault. None waits until the copy could be complete.
MOMENTS = {
    "queue": ("being copied", "being copied", "received: 100%", None),
    "cache": ("being received", "100%", None),
}
#: The data before the follower stops, and while it is stopped. Snapshots and payload files compete for the space.
DATA = {
    "queue": (("headers", "payloads"), ("payloads", "headers"), ("headers", "headers"), ("", "payloads")),
    "cache": (("values", "values"), ("pages", "values"), ("", "values")),
}


@dataclass(frozen=True)
class Crisis:
    group: str
    old_data: str
    new_data: str
    #: True if the running nodes restart between the removal of the old data and the arrival of the new data.
    restarts: bool
    #: The throughput of the returning follower's disk.
    bytes_per_s: int
    moment: str | None
    fault: str

    @classmethod
    def of(cls, layout: Layout) -> Crisis:
        random = Random(f"crisis {layout.seed}")
        group = random.choice([each for each in layout.groups if each in DATA])
        return cls(
            group,
            *random.choice(DATA[group]),
            restarts=random.random() < 0.5,
            bytes_per_s=random.choice((3, 3, 20)) * MIB,
            moment=random.choice(MOMENTS[group]),
            fault=random.choice((*FAULTS, LEADER_LOST)),
        )
