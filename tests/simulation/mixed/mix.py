"""Draws the choices that only a mixed seed has."""

from dataclasses import dataclass
from random import Random

#: The log has the newest version, stays at that of the previous release, or is raised from it during the run.
NEWEST, PREVIOUS, RAISED = VERSIONS = ("newest", "previous", "raised")
#: Choices for the limit that makes the cache full.
LIMITS = (("lines_max", 16), ("lines_max", 24), ("lines_max", 40), ("bytes_max", 12_000), ("bytes_max", 20_000))
#: The policies that the administrator chooses from. The default policy applies until the first choice.
CHOSEN_POLICIES = ("volatile-first", "noeviction", "volatile-lru", "allkeys-lru")
#: The role of each client.
CLIENTS = ("values", "values", "values", "jobs", "jobs", "jobs", "locks", "locks", "administrator")


@dataclass(frozen=True, slots=True)
class Mix:
    #: The first eviction policy or None for the default, and the first limit with its value.
    policy: str | None
    limit: tuple[str, int]
    #: True if the administrator changes both during the run.
    is_changing: bool
    #: One of `VERSIONS`.
    version: str
    #: With `RAISED`: the share of the fault phase after which the leader may raise the version.
    raised_after: float
    #: True if the only faults are a few `CONFINED` ones, so that most nodes stay healthy.
    is_calm: bool
    #: True if fills ask to be rejected after a write of their key tag's key, and not only after its deletion.
    announces_writes: bool


def draw_mix(seed: int, random: Random) -> Mix:
    policy, limit = random.choice(CHOSEN_POLICIES), random.choice(LIMITS)
    is_changing, is_calm = random.random() < 0.4, random.random() < 0.35
    version, raised_after = random.choice(VERSIONS), random.uniform(0.0, 0.6)
    first = None if seed % 5 == 0 else policy
    return Mix(first, limit, is_changing, version, raised_after, is_calm, announces_writes=seed % 4 == 2)
