"""Planted bugs that only the faults of real networks show (`tests.simulation.harness.lasting_faults`)."""

from tests.simulation.planted import ORDINARY, Bug

BUGS = (
    Bug(
        "any_node_accepts_a_stream",
        "raft.transport.routes:PeerListener._check_recipient",
        "recipient != self._peers.identity.node",
        "False",
        group=ORDINARY,
        symptom="two nodes swap their addresses, and the cluster never recovers",
        also=(
            ("raft.transport.routes:PeerListener._on_message", "message.to != own_id", "False"),
            ("raft.transport.recipient:PeerResponse.start", "!= wanted", "is None"),
            ("raft.transport.client:PeerLink._follow_name", "not self._is_bound_disk(headers)", "False"),
        ),
    ),
    Bug(
        "connection_waits_for_a_lookup",
        "common.lookups:Lookups.kept",
        "name = self._name(host)",
        "return await self._look_up(host)",
        group=ORDINARY,
        symptom="without a name server, no leader is elected",
    ),
    Bug(
        "stalled_follower_keeps_its_clients",
        "raft.node.blocked_links:BlockedLinks._check_receiving",
        "self._starvation.waited_ms >= self._limit_ms",
        "False",
        group=ORDINARY,
        symptom="behind a black hole, a follower's workers get no job, and its watches no change",
    ),
)
