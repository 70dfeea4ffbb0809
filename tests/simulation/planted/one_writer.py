"""Planted bugs in the path of Redis writes through the leader, and in large commits."""

from functools import partial

from tests.simulation.harness.plan import TRANSACTIONS
from tests.simulation.planted import Bug

_FORWARDER = "services.protocols.redis.writes.forwarder:Forwarder."
_LARGE = "services.cache.replicated.large_commits:"
_bug = partial(Bug, group=TRANSACTIONS)

BUGS = (
    _bug(
        "request_is_sent_again_before_the_new_term_is_applied",
        _FORWARDER + "_on_turn",
        " and node.has_applied_term()",
        "",
        symptom="a command of the old leader commits, and the new leader runs it again",
    ),
    _bug(
        "request_of_a_decided_commit_is_sent_again",
        _FORWARDER + "_follow_term",
        " if number not in decided",
        "",
        symptom="the new leader completes a large commit, and runs its command again",
    ),
    _bug(
        "replies_in_a_snapshot_are_ignored",
        _FORWARDER + "_on_restored",
        "for replied in kept:",
        "for replied in ():",
        symptom="a command whose entry a snapshot has replaced gets no reply, or runs again",
    ),
    _bug(
        "reply_leaves_before_its_release",
        _FORWARDER + "_answer_released",
        "self._node.released_index()",
        "self._seen_index",
        symptom="a late node serves the old value after the writer has its reply",
    ),
    _bug(
        "duplicate_frame_is_accepted",
        "services.protocols.redis.writes.link:Downlink.receive",
        "frame.number != receipt.next_number",
        "frame.number > receipt.next_number",
        symptom="a command runs twice, because its frame was sent again",
    ),
    _bug(
        "frame_after_a_gap_is_accepted",
        "services.protocols.redis.writes.link:Downlink.receive",
        "frame.number != receipt.next_number",
        "frame.number < receipt.next_number",
        symptom="the command in a lost frame never gets a reply",
    ),
    _bug(
        "hit_on_an_unsettled_key",
        "services.cache.local.coherence:Coherence.hit",
        "key in store.unsettled or ",
        "",
        symptom="a client reads one key of a large commit, and then the old value of another key",
    ),
    _bug(
        "decision_does_not_wait_for_holders",
        _LARGE + "decide_large",
        "await_holders(store, context)",
        "pass",
        symptom="a client reads one key of a large commit, and a late node then serves the old value of another key",
    ),
    _bug(
        "snapshot_lacks_the_large_commit",
        "services.cache.replicated.snapshots:snapshot",
        "store.large.rows()",
        "()",
        symptom="a node that restores a snapshot has only a part of a large commit",
    ),
)
