"""Planted bugs in the Redis protocol: missing conflict checks, and commits that are applied twice."""

from tests.simulation.planted import Bug

BUGS = (
    Bug(
        "redis_commit_compares_nothing",
        "services.redis.batches:Batches._replicate",
        "if version != CHANGED}",
        "if version == CHANGED}",
        group="cache",
        symptom="a command overwrites a change that it has not read",
    ),
    Bug(
        "redis_commit_is_applied_twice",
        "services.cache.replicated.machine:CacheMachine._commit_once",
        "if kept is not None:",
        "if kept is not None and not kept:",
        group="cache",
        symptom="a commit that is sent again, because the leader died, counts twice",
    ),
    Bug(
        "redis_lock_is_taken_from_its_holder",
        "services.redis.commands.strings:set_value",
        '"NX": before is None',
        '"NX": True',
        group="cache",
        symptom="two clients hold one lock",
    ),
)
