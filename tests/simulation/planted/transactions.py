"""Planted bugs that break the strict serializability of the cache."""

from tests.simulation.harness.plan import TRANSACTIONS
from tests.simulation.planted import Bug

_FILL = "    results = await _read_through_log("

BUGS = (
    Bug(
        "read_waits_only_for_its_own_key",
        "services.cache.reading:read_rows",
        _FILL,
        "    from mufakat_server.services.cache.local.invalidations import pending_of\n"
        "    if list(rows.values()) == [None]:\n"
        "        await call.linearizable()\n"
        "        node, line = call.node(), coherence.store.line(*rows)\n"
        "        if line and line.version > node.released_index() and await pending_of(node, rows) == [[]]:\n"
        "            return {line.key: line}\n" + _FILL,
        group=TRANSACTIONS,
        symptom="a client reads one key of a transaction, and then the old value of another key",
    ),
    Bug(
        "message_is_sent_before_its_release",
        "services.protocols.redis.pubsub.channels:Channels._deliver_due",
        "self._node.released_index()",
        "self._node.applied_index()",
        group=TRANSACTIONS,
        symptom="a subscriber receives the message of a script, and then reads a value that the script replaced",
    ),
)
