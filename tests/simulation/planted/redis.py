"""Planted bugs in the Redis protocol: missing conflict checks, repeated commits, and lost or repeated elements."""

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
    Bug(
        "redis_merged_splices_remove_too_little",
        "services.redis.drafts:Draft.edit",
        "last + max(0, stop - end)",
        'last + max(0, stop - end) * (self.value.kind != "list")',
        group="cache",
        symptom="two pops from a list in one log entry remove only one element",
    ),
    Bug(
        "redis_long_run_ignores_conflicts",
        "services.redis.batches:Batches._replicate",
        "if version != CHANGED}",
        "if version != CHANGED and staged.long_run is None}",
        group="cache",
        symptom="the commit of a long run overwrites a change that arrived after its last pause",
    ),
    Bug(
        "redis_subscriber_stays_after_a_snapshot",
        "services.redis.channels:Channels._disconnect_all",
        "self._fail(session, why)",
        "pass",
        group="cache",
        symptom="a subscriber misses the messages of the entries that a snapshot replaced",
    ),
    Bug(
        "redis_write_wakes_no_blocked_client",
        "services.redis.waiters:Waiters._on_transitions",
        "each.version_after != each.version_before",
        "each.version_after == each.version_before",
        group="cache",
        symptom="a blocked client gets its element only at its timeout",
    ),
)
