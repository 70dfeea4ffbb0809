"""Planted bugs in the Redis protocol: missing conflict checks, and commits that are applied twice."""

from tests.simulation.planted import Planted

PLANTED = [
    Planted(
        "redis_commit_compares_nothing",
        "a command overwrites a change that it has not read",
        "cache",
        (("services.redis.batches:Batches._replicate", "if version != CHANGED}", "if version == CHANGED}"),),
    ),
    Planted(
        "redis_commit_is_applied_twice",
        "a commit that is sent again, because the leader died, counts twice",
        "cache",
        (
            (
                "services.cache.replicated.machine:CacheMachine._commit_once",
                "if kept is not None:",
                "if kept is not None and not kept:",
            ),
        ),
    ),
    Planted(
        "redis_lock_is_taken_from_its_holder",
        "two clients hold one lock",
        "cache",
        (("services.redis.commands.strings:set_value", '"NX": before is None', '"NX": True'),),
    ),
]
