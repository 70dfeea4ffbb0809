"""Planted bugs in membership changes, in the handling of lost disks, and in read leases during such changes."""

from tests.simulation.planted import Bug

BUGS = (
    Bug(
        "wiped_disk_takes_part_at_once",
        "raft.host:Host._open_group",
        "admitted=not is_empty(recovered)",
        "admitted=True",
        group="lock",
        symptom="a node that lost its disk votes for one that lacks what was told",
        also=(
            (
                "raft.admission.trust:is_expected_disk",
                'core.configuration.incarnation_of(peer) in ("", incarnation)',
                "True",
            ),
        ),
    ),
    Bug(
        "member_that_joins_is_not_reached",
        "raft.transport.peers:Peers._wanted",
        'peer_url(self._known.get(peer) or address or self._named.get(peer, ""), offset)',
        'peer_url(self._known.get(peer, ""), offset)',
        group="lock",
        symptom="nobody sends anything to a node that was added",
    ),
    Bug(
        "leader_waits_for_leases_of_its_own_length",
        "raft.core.leases:longest_ms",
        "max(own_ms, agreed_ms)",
        "own_ms",
        group="cache",
        symptom="a stale read while the length of leases differs from node to node",
    ),
    Bug(
        "lease_of_a_removed_member_is_forgotten",
        "raft.core.leases:is_open",
        "raft.now_ms >= raft.leases.members_changed_ms + longest_ms(raft) and",
        "",
        group="cache",
        symptom="a stale read at a node that was removed a moment ago",
        also=(("raft.core.leases:is_done", "raft.now_ms < raft.leases.earlier_member_until_ms(node)", "False"),),
    ),
)
