"""Draws the cluster, the conditions and the load of one seed."""

from dataclasses import dataclass
from itertools import combinations
from random import Random

#: Scopes of a condition.
NODE, LINK, ALL = "one node", "one link", "all nodes"
#: By kind: its scopes, and the choices for its size.
KINDS: dict[str, tuple[tuple[str, ...], tuple[int, ...]]] = {
    "slow network": ((NODE, NODE, LINK, ALL), (10, 40, 80, 150, 300)),  # round trip in ms
    "lossy network": ((NODE, LINK, ALL), (10, 50, 100)),  # lost segments per thousand
    "narrow network": ((NODE, LINK, ALL, ALL), (100, 200, 400)),  # kB per second
    "flapping network": ((NODE, LINK, LINK, ALL), (600, 1_300, 2_500, 4_000)),  # ms of each outage
    "broken network": ((NODE, LINK, LINK, LINK), (1, 2)),  # directions
    "zones": ((ALL,), (2, 10, 40, 100)),  # round trip between zones in ms
    "slow disk": ((NODE, NODE, NODE, ALL), (20, 50, 150, 400)),  # ms per write
    "hung disk": ((NODE,), (0,)),
    "shared processor": ((NODE, ALL, ALL), (1, 3, 6)),  # other busy programs
    "CPU limit": ((NODE, ALL), (100, 200)),  # ms per second
}
#: These kinds often make a leader sick, so they are the likely second half of a pair.
AT_THE_LEADER = ("slow disk", "slow disk", "slow network", "CPU limit")
#: These kinds matter only under load.
SCARCE = {"narrow network", "shared processor", "CPU limit"}
GROUPS = (("cache",),) * 4 + (("queue",), ("lock", "cache"))
#: The size of the values that the load writes.
SMALL_BYTES, LARGE_BYTES = 100, 16_000


@dataclass(frozen=True, slots=True)
class Condition:
    kind: str
    scope: str
    size: int
    #: The nodes in the scope, and the links that the condition changes.
    nodes: tuple[str, ...]
    links: tuple[tuple[str, str], ...]
    start_s: float

    @property
    def is_equal(self) -> bool:
        """True if no node is worse off than another one."""
        return self.scope == ALL and len(self.links) == len([*combinations(self.nodes, 2)])

    def __str__(self) -> str:
        where = " ".join(map("-".join, self.links)) if self.kind == "zones" else " ".join(self.nodes)
        return f"{self.kind} ({self.size}) at {where} from {self.start_s:.1f} s"


@dataclass(frozen=True, slots=True)
class Load:
    value_bytes: int
    nodes: tuple[str, ...]
    #: True if the clients leave a sick node, like those of the library.
    moves: bool
    #: The requests of all clients if the cluster is fast. Each client waits for its response.
    per_second: float = 30


@dataclass(frozen=True, slots=True)
class Plan:
    seed: int
    nodes: tuple[str, ...]
    #: The first leader of each group. n1 leads the last one, which gets the load.
    leaders: dict[str, str]
    conditions: tuple[Condition, ...]
    load: Load | None
    #: False for a system that does not tell how long a process has waited for a processor.
    has_scheduler_counts: bool

    @property
    def is_equal(self) -> bool:
        return all(each.is_equal for each in self.conditions)

    @property
    def loaded_group(self) -> str:
        return [*self.leaders][-1]

    @property
    def is_exact(self) -> bool:
        """False if the load or chance can make one of several equal nodes slower than the others."""
        return self.load is None and all(each.kind != "lossy network" for each in self.conditions)

    @property
    def suspects(self) -> set[str]:
        """The nodes that a condition or the load singles out. All others are healthy."""
        loaded = self.load.nodes if self.load and self.load.nodes != self.nodes else ()
        return {*loaded, *(node for each in self.conditions if not each.is_equal for node in each.nodes)}

    def __str__(self) -> str:
        counts = "" if self.has_scheduler_counts else "; no scheduler counts"
        conditions = "; ".join(map(str, self.conditions))
        return f"seed {self.seed}: {len(self.nodes)} nodes, leaders {self.leaders}; {conditions}; {self.load}{counts}"


def draw_plan(seed: int) -> Plan:
    random = Random(f"health {seed}")
    nodes = tuple(f"n{number + 1}" for number in range(random.choice((3, 3, 3, 3, 5))))
    *others, last = random.choice(GROUPS)
    leaders = {**{group: random.choice(nodes) for group in others}, last: "n1"}
    kinds, share = [*KINDS], random.random()
    shared = [kind for kind in kinds if ALL in KINDS[kind][0] and kind != "zones"]
    if share < 0.25:
        chosen = [(kind, nodes) for kind in random.sample(shared, random.choice((1, 1, 2)))]
    elif share < 0.6:
        kind = random.choice([kind for kind in kinds if kind != "hung disk"])
        chosen = [(kind, _draw_nodes(random, kind, nodes, 0)), (random.choice(AT_THE_LEADER), ("n1",))]
    elif share < 0.7:
        kind = random.choice([kind for kind in kinds if LINK in KINDS[kind][0]])
        followers = tuple(random.sample(nodes[1:], 2))
        chosen = [(random.choice([*shared, *["slow network"] * 4]), nodes), (kind, followers)]
    else:
        chosen = [(kind, _draw_nodes(random, kind, nodes, 0.5)) for kind in random.choices(kinds, k=2)]
        del chosen[random.choice((1, 2)) :]
    starts_s = (random.choice((0, 0, random.uniform(0, 8))) for _ in chosen)
    conditions = tuple(_draw_condition(random, *each, nodes, next(starts_s)) for each in chosen)
    return Plan(seed, nodes, leaders, conditions, _draw_load(random, nodes, conditions), random.random() < 0.7)


def _draw_nodes(random: Random, kind: str, nodes: tuple[str, ...], leader_share: float) -> tuple[str, ...]:
    count = {NODE: 1, LINK: 2, ALL: len(nodes)}[random.choice(KINDS[kind][0])]
    if count == len(nodes) or random.random() < leader_share:
        return ("n1", *sorted(random.sample(nodes[1:], count - 1)))
    return tuple(random.sample(nodes[1:], count))


def _draw_condition(
    random: Random, kind: str, chosen: tuple[str, ...], nodes: tuple[str, ...], start_s: float
) -> Condition:
    scope = {1: NODE, 2: LINK}.get(len(chosen), ALL)
    links = [pair for pair in combinations(nodes, 2) if len({*pair} & {*chosen}) == min(2, len(chosen))]
    if kind == "zones":
        zones = [number % random.choice((2, 3)) for number in range(len(nodes))]
        zone_of = dict(zip(random.sample(nodes, len(nodes)), zones, strict=True))
        links = [(one, other) for one, other in links if zone_of[one] != zone_of[other]]
    return Condition(kind, scope, random.choice(KINDS[kind][1]), chosen, tuple(links), start_s)


def _draw_load(random: Random, nodes: tuple[str, ...], conditions: tuple[Condition, ...]) -> Load | None:
    kinds = {each.kind for each in conditions}
    if not kinds & SCARCE and random.random() < 0.8:
        return None
    is_large = random.random() < (0.9 if "narrow network" in kinds else 0.2)
    where = random.choice((nodes, nodes, ("n1",), (random.choice(nodes),)))
    return Load(LARGE_BYTES if is_large else SMALL_BYTES, where, moves=random.random() < 0.5)
