"""Planted bugs that show only when several features of the cache meet."""

from functools import partial

from tests.simulation.harness.plan import MIXED
from tests.simulation.planted import Bug

_REDIS = "services.protocols.redis."
#: With this change, a counter with a short expiry looks like a lock.
_COUNTER_IS_A_LOCK = (
    _REDIS + "commands.strings:incr",
    "staged.intent.counters[staged.name(arguments[1])] = None",
    "pass",
)
_bug = partial(Bug, group=MIXED)

BUGS = (
    _bug(
        "late_reply_replaces_a_whole_transaction",
        _REDIS + "writes.batch:Batch._run_transaction",
        "encoded[first], start, size)",
        "encoded[first])",
        symptom="a transaction pops a job and sets a short expiry, and its client gets only an error",
        also=(_COUNTER_IS_A_LOCK,),
    ),
    _bug(
        "late_reply_replaces_the_data_of_a_script",
        _REDIS + "writes.lock_grants:grants_of",
        "command.reply in STATUSES",
        "True",
        symptom="a script pops a job and sets a short expiry, and its client gets only an error",
        also=(_COUNTER_IS_A_LOCK,),
    ),
    _bug(
        "late_reply_is_corrected_only_for_a_replaced_lock",
        _REDIS + "writes.late_replies:is_lost",
        "is_lock or is_replaced",
        "is_replaced",
        symptom="a client believes that it holds a lock that has expired",
    ),
    _bug(
        "view_of_the_leader_ignores_key_tags",
        _REDIS + "staging.invalidations:Invalidations.covers",
        "any(self._keys.get(tag, name) != name for tag in tags)",
        "False",
        symptom="EXPIRE beside the DEL of another key keeps a value with the key tag of that key",
    ),
    _bug(
        "flush_leaves_fill_leases",
        _REDIS + "commands.keyspace:flush",
        "coherence.store.filling_keys()",
        "[]",
        symptom="a value that was computed before FLUSHDB is cached after it",
    ),
    _bug(
        "rename_drops_tags",
        _REDIS + "staging.copies:KeyCopy.store",
        ", tags=self.tags)",
        ")",
        symptom="a renamed value survives the invalidation of its tag",
    ),
    _bug(
        "collection_without_an_expiry_counts_as_expiring",
        "services.cache.replicated.conditional_writes:resolve",
        "PINNED if expires_at is None",
        "PINNED_EXPIRING if expires_at is None",
        symptom="volatile-lru evicts a list of jobs",
    ),
    _bug(
        "snapshot_loses_the_eviction_policy",
        "services.cache.replicated.snapshots:_without_head",
        "POLICIES[name], True",
        "store.policy, True",
        symptom="a node that restores a snapshot evicts other keys than its peers",
    ),
)
