"""Planted bugs in the payloads on disk: a node lacks a payload that it needs, or the replicas differ."""

import re
from collections.abc import Sequence

from mufakat_server.raft.payload_refs import Listed, Payload, ref_of
from tests.simulation.harness.plan import PAYLOADS
from tests.simulation.planted import Bug

_RECEIVING = "raft.snapshots.transfer:SnapshotReceiving"
_TABLE = "services.queue.replicated.indexes.message_table:MessageTable"
#: Matches each JSON string and each object without nesting, even if they overlap.
_FLAT_JSON = re.compile(rb'(?=("[^"]*"|{[^}]*}))')


def found_by_reference(core, applier, wanted: Sequence[Listed]) -> list[Payload]:
    """Searches the unapplied entries for colliding payloads by length and checksum. Skips ambiguous references."""
    log, found = core.log, {}
    for index in range(max(log.first_index, applier.applied_index + 1), log.last_index + 1):
        for data in _FLAT_JSON.findall(log.entry(index).data):
            found.setdefault(ref_of(data), set()).add(data)
    return [Payload(key, ref, *found[ref]) for key, ref in wanted if len(found.get(ref, ())) == 1]


BUGS = (
    Bug(
        "snapshot_installed_before_its_payloads",
        f"{_RECEIVING}._advance",
        "if copy.left_bytes:",
        "if False:",
        group=PAYLOADS,
        symptom="a follower acknowledges a snapshot while it still fetches the payloads",
    ),
    Bug(
        "missing_reply_counts_as_damage",
        "raft.payloads.copying:PayloadCopy._attempt",
        "(leader, key) in unreadable",
        "True",
        group=PAYLOADS,
        symptom="a follower installs a snapshot without intact payloads, because a request for them has failed",
    ),
    Bug(
        "payload_is_found_by_its_checksum",
        "raft.payloads.copying:PayloadCopy._save_from_log",
        "self._core.snapshot_offered(self.meta)",
        f"from {__name__} import found_by_reference; "
        "found = found_by_reference(self._core, self._applier, wanted); "
        "await self._disk.run_aside(partial(self._files.add, found)); self._core.snapshot_offered(self.meta)",
        group=PAYLOADS,
        symptom="a follower stores the bytes of another message, which have the same length and checksum",
    ),
    Bug(
        "fetched_payloads_are_freed",
        "raft.payloads.keeper:PayloadKeeper._free",
        "*self._incoming, ",
        "",
        group=PAYLOADS,
        symptom="a follower deletes the payloads of the snapshot that it is about to install",
    ),
    Bug(
        "payload_file_is_not_synced",
        "raft.storage.atomic_file:write_atomically",
        "file.sync()",
        'path.suffix == ".payloads" or file.sync()',
        group=PAYLOADS,
        symptom="a power loss destroys payloads that the log no longer has",
    ),
    Bug(
        "unsettled_payload_file_is_freed",
        "raft.storage.payloads:Payloads.free",
        " if number <= self._settled_number",
        "",
        group=PAYLOADS,
        symptom="a file is deleted just before the snapshot that lists its payloads takes effect",
    ),
    Bug(
        "changed_segment_keeps_its_encoding",
        f"{_TABLE}.copy",
        "for number in self._owned}",
        "for number in self._owned - self._encoded.keys()}",
        group=PAYLOADS,
        symptom="a snapshot contains messages that were removed",
        also=((f"{_TABLE}.remove", "self._encoded.pop(number, None)", "pass"),),
    ),
    Bug(
        "keyed_pop_stores_its_payload",
        "services.queue.replicated.machine:QueueMachine.to_store",
        'if "item" in result and',
        "if False and",
        group=PAYLOADS,
        symptom="a stored response has the bytes on one node, and a reference to a freed payload on another",
    ),
)
