"""The bugs of the self-test. Each one does harm only during a fault. Its `group` is the model that must reject it."""

from tests.simulation.planted import Bug, caches

#: This environment variable tells a node the name of its bug.
VARIABLE = "PLANTED_BUG"

_SEND = "    result: SendResult = await call.replicate_at(node, command, asked)\n"
_SEND_AND_HOPE = """\
    from mufakat_server.raft.errors import OutcomeUnknown
    try:
        result = await call.replicate_at(node, command, asked)
    except OutcomeUnknown:
        result = {"ok": True, "msg_id": "0"}
"""

BUGS = {
    "stale-read": next(bug for bug in caches.BUGS if bug.name == "hit_after_the_lease"),
    "two-holders": Bug(
        "new_leader_counts_its_uptime",
        "raft.core.cluster_time:begin",
        "raft.cluster_time.since_ms = raft.now_ms",
        "pass",
        group="lock",
        symptom="the cluster time jumps at an election, so a lock that is still held is granted again",
    ),
    "lost-message": Bug(
        "unknown_send_is_confirmed",
        "services.queue.local.sending:send",
        _SEND,
        _SEND_AND_HOPE,
        group="queue",
        symptom="a node that has lost its majority confirms a send that is never committed",
    ),
}
