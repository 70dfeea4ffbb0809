"""Coverage counters for faults, client behaviours and rare situations. A long campaign fails if one stays at zero."""

from mufakat_server.raft.health.sickness import CAUSES
from mufakat_server.services.cache.replicated.eviction_policies import POLICIES
from tests.simulation.clients.transaction_clients import READS
from tests.simulation.harness.busy_host import COUNTERS
from tests.simulation.harness.plan import BEHAVIOURS, FAULT_WEIGHTS, NETWORK_FAULTS, SICKNESSES, SPEED_FAULTS
from tests.simulation.mixed.jobs import POPS

FAULTS: tuple[str, ...] = (
    *(f"fault: {kind}" for kind in (*FAULT_WEIGHTS, *SPEED_FAULTS, *NETWORK_FAULTS)),
    *(f"sickness: {kind}" for kind in SICKNESSES),
    "fault: wrong_verdict",
    *COUNTERS,
    "fault: a connection broke in silence",
    "fault: a large packet was lost",
    "fault: a lookup failed",
    "fault: a lookup waited",
    "fault: a piece arrived in two",
    "fault: a quiet connection broke in silence",
    "fault: bytes lost and sent again",
    "fault: disk full",
    "fault: disk hangs",
    "fault: frame lost",
    "fault: host sleeps",
    "fault: slow disk",
    "fault: sync failed",
    "fault: unsynced name kept",
    "fault: unsynced name lost",
    "fault: unsynced sector kept",
    "fault: unsynced sector lost",
    "fault: unsynced sector torn",
)
OBSERVATIONS: tuple[str, ...] = (
    *(f"transactions: read by {how}" for how in READS),
    *(f"transactions: ended by a {evidence}" for evidence in ("response", "message", "key event")),
    "sharing: several keys",
    "sharing: several keys waited for a release",
)
SHARING: tuple[str, ...] = (
    *(f"sharing: {what}" for what in ("entered", "withdrawn", "hit without a fill", "miss", "MarkUsed applied")),
    *(f"sharing: {what} waited for a release" for what in ("hit", "miss")),
)
#: These show that the features of mixed seeds have met.
MEETINGS: tuple[str, ...] = (
    *(f"mixed: OOM under {policy}" for policy in ("copies-lru", "noeviction", "volatile-first", "volatile-lru")),
    *(f"mixed: eviction by {policy}" for policy in POLICIES if policy != "noeviction"),
    *(f"mixed: collection evicted by {policy}" for policy in ("allkeys-lru", "volatile-lru")),
    *(f"mixed: eviction at the {version} version" for version in ("newest", "previous")),
    *(
        f"mixed: {cause} {where}"
        for cause in ("delete", "evict", "expire", "invalidate", "move")
        for where in ("of a tagged value", "in a large commit")
    ),
    *(
        f"mixed: {reason} of a {what}"
        for reason in ("write", "deletion", "flush", "tag invalidation", "key tag deletion")
        for what in ("value", "renamed value", "fill")
    ),
    *(f"mixed: late job by {how}" for how in POPS),
    *(f"mixed: expired lock not {what}" for what in ("granted", "granted in a transaction", "extended")),
    "mixed: fill stored",
    "mixed: key tag write of a fill",
    "mixed: key tag write of a value",
    "mixed: late job at a healthy node",
    "mixed: policy changed",
    "mixed: used keys reported",
    "mixed: version raised among faults",
)
SITUATIONS: tuple[str, ...] = (
    *(f"client {manner}" for manner in BEHAVIOURS),
    *(f"sick: {cause.replace('_', ' ')}" for cause in CAUSES),
    "log: this node is sick, and transfers its leadership",
    "a patient client had no answer",
    "a wait for cache was answered",
    "a wait for lock was answered",
    "a wait for queue was answered",
    "cache: a retry kept its lease",
    "cache: a watcher reads late",
    "cache: a watcher's stream broke",
    "cache: a lease goes on: another leads",
    "cache: a lease goes on: asked twice",
    "cache: a lease goes on: removed, and another leads",
    "cache: left without a lease",
    "cache: lease told again",
    "cache: read stale",
    "cache: swap refused",
    "cache: told gap history",
    "cache: told gap slow",
    "cache: told gap snapshot",
    "cache: waited for a value",
    "deadlock told",
    "disk lost",
    "lock that nobody gives back",
    "log: a link is blocked: this node releases its clients",
    "log: connections are rejected",
    "log: cut a torn last write",
    "log: no snapshot was taken",
    "log: node left with pending cancellations",
    "log: peer refuses the stream",
    "log: snapshot installed",
    "log: snapshot transfer failed",
    "log: stopping after a fatal error",
    "log: cannot join the group",
    "log: the disk is full: this node refuses writes",
    "log: the group has no leader, for longer than an election should take",
    "log: the log has a new version",
    "member added",
    "member removed",
    "no descriptor to accept with",
    "node ended by itself",
    "queue: ack stale_receipt",
    "queue: a broken stream handed back",
    "queue: all woken",
    "queue: cancel cancelled",
    "queue: cancel in_flight",
    "queue: delivered again",
    "queue: delivered from a set",
    "queue: extend message_cancelled",
    "queue: left before the answer",
    "queue: limited by concurrency",
    "queue: limited by group concurrency",
    "queue: limited by group hold",
    "queue: limited by group paused",
    "queue: limited by group rate",
    "queue: limited by hold",
    "queue: limited by rate",
    "queue: redriven",
    "queue: the next in line woke",
    "redis: a subscriber was disconnected",
    "redis: the list delivered",
    "redis: the stream delivered",
    "redis: woken at every node",
    "told 413 of a body of one byte too much",
    "told 429 overloaded",
    "told 503 no_leader",
    "told 503 no_quorum",
    "told 503 stopping",
    "told 503 storage_failed",
    "told 504 outcome_unknown",
    "told membership_refused",
)
