"""Planted bugs in the Redis protocol: missing conflict checks, repeated commits, and lost or repeated elements."""

from tests.simulation.harness.plan import TRANSACTIONS
from tests.simulation.planted import Bug

BUGS = (
    Bug(
        "redis_commit_compares_nothing",
        "services.protocols.redis.writes.batch:Batch.versions",
        "if item[1] != CHANGED",
        "if False",
        group="cache",
        symptom="a command overwrites a change that it has not read",
    ),
    Bug(
        "redis_lock_is_taken_from_its_holder",
        "services.protocols.redis.commands.strings:_holds",
        '(before is None) == (condition == "NX")',
        'before is not None or condition == "NX"',
        group="cache",
        symptom="two clients hold one lock",
    ),
    Bug(
        "redis_merged_splices_remove_too_little",
        "services.protocols.redis.staging.drafts:Draft.edit",
        "last + max(0, stop - end)",
        'last + max(0, stop - end) * (self.value.kind != "list")',
        group="cache",
        symptom="two pops from a list in one log entry remove only one element",
    ),
    Bug(
        "redis_long_run_ignores_conflicts",
        "services.protocols.redis.writes.log_commands:_Part.fill",
        "batch.versions() if staged.changes else ()",
        "()",
        group=TRANSACTIONS,
        symptom="a large commit overwrites a change that arrived after its command had read the key",
        also=(
            (
                "services.protocols.redis.writes.long_write:LongWrite._reserve",
                "reservations.names[name] = None",
                "return",
            ),
        ),
    ),
    Bug(
        "redis_subscriber_stays_after_a_snapshot",
        "services.protocols.redis.pubsub.channels:Channels._on_missed",
        "self._disconnect_all(why)",
        "pass",
        group="cache",
        symptom="a subscriber misses the messages of the entries that a snapshot replaced",
    ),
    Bug(
        "redis_write_wakes_no_blocked_client",
        "services.protocols.redis.client_state.waiters:Waiters._on_transitions",
        "each.version_after != each.version_before",
        "each.version_after == each.version_before",
        group="cache",
        symptom="a blocked client gets its element only at its timeout",
    ),
)
