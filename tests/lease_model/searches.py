"""Lists the searches of the model with their expected outcomes."""

from dataclasses import asdict, dataclass

from .spin import Outcome


@dataclass(frozen=True)
class Bounds:
    """The size of a search. The header of `leases.pml` explains each bound."""

    keys: int = 1
    entries: int = 1
    sharers: int = 0
    elections: int = 0
    restarts: int = 0
    lease: int = 1
    drift: bool = False
    lag: bool = False
    delays: bool = False
    aging: bool = False
    remote: bool = False


#: A search with all features would be far too large, so each of these combines a few of them.
BOUNDS = {
    "two_keys": Bounds(keys=2, entries=2, sharers=1, remote=True),
    "sharers": Bounds(entries=3, sharers=3),
    "election": Bounds(keys=2, sharers=1, elections=1, drift=True),
    "election_sharers": Bounds(entries=2, sharers=1, elections=1),
    "election_reads": Bounds(entries=2, elections=1, remote=True),
    "election_removals": Bounds(elections=1, drift=True, aging=True),
    "election_restart": Bounds(sharers=1, elections=1, restarts=1, lag=True),
    "two_elections": Bounds(elections=2, lag=True),
    "slow_messages": Bounds(elections=1, lease=2, drift=True, delays=True),
    "restart": Bounds(entries=2, sharers=1, restarts=1, drift=True),
    "removals": Bounds(entries=2, sharers=1, aging=True, remote=True),
}

#: Spin finds a stale read without each of these rules. The value names the bounds of the search.
NEEDED_RULES = {
    "holder_check": "sharers",
    "version_check": "sharers",
    "lease_check": "sharers",
    "fill_version": "sharers",
    "withholding": "sharers",
    "pending_holders": "sharers",
    "log_order": "two_keys",
    "read_index": "removals",
    "second_read": "two_keys",
    "second_read_wait": "two_keys",
    "removal_wait": "removals",
    "lag_limit": "removals",
    "creation_wait": "sharers",
    "leaving_wait": "sharers",
    "sharer_wait": "sharers",
    "startup_read": "restart",
    "quorum_limit": "two_elections",
    "send_time": "slow_messages",
    "margin": "slow_messages",
    "barrier": "sharers",
    "opening_entry": "two_elections",
    "election_wait": "two_elections",
    "earlier_leases": "two_elections",
    "bounded_drift": "slow_messages",
}

#: Without one of these rules, a complete search finds no stale read. README.md gives the reasons.
OTHER_RULES = {
    "forget_release": "two_elections",
    "forget_replies": "slow_messages",
}

#: Situations that the model must reach with all rules. A model without local hits would also have no stale read.
GOALS = {
    "local_hit": "two_keys",
    "sharer_hit": "sharers",
    "sharer_miss": "sharers",
    "former_sharer_miss": "sharers",
    "restarted_sharer_hit": "restart",
    "hit_before_release": "two_keys",
    "release_after_expiry": "two_keys",
    "release_before_election_wait": "election_sharers",
    "deposed_leader_hit": "election",
    "deposed_follower_hit": "two_elections",
    "hit_after_drift": "election",
    "late_grant": "slow_messages",
    "miss_before_release": "removals",
    "both_keys_changed": "two_keys",
}


@dataclass(frozen=True)
class Search:
    bounds: str
    expected: Outcome
    without: str = "none"
    goal: str = "none"

    @property
    def title(self) -> str:
        if self.without != "none":
            return f"without {self.without} ({self.bounds})"
        return f"all rules ({self.bounds})" if self.goal == "none" else f"reach {self.goal} ({self.bounds})"

    @property
    def macros(self) -> dict[str, object]:
        bounds = {name.upper(): int(value) for name, value in asdict(BOUNDS[self.bounds]).items()}
        return {**bounds, "WITHOUT": self.without, "GOAL": self.goal}


SEARCHES = {
    **{name: Search(name, Outcome.COMPLETE) for name in BOUNDS},
    **{rule: Search(bounds, Outcome.STALE, without=rule) for rule, bounds in NEEDED_RULES.items()},
    **{rule: Search(bounds, Outcome.COMPLETE, without=rule) for rule, bounds in OTHER_RULES.items()},
    **{goal: Search(bounds, Outcome.REACHED, goal=goal) for goal, bounds in GOALS.items()},
}
