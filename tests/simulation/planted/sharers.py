"""Planted bugs in the nodes that share every cache line. `test_restarted_sharer.py` has one more."""

from functools import partial

from tests.simulation.planted import Bug

_COHERENCE = "services.cache.local.coherence:Coherence"
_REPLICATED = "services.cache.replicated"
_bug = partial(Bug, group="cache")

BUGS = (
    _bug(
        "write_ignores_a_new_sharer",
        f"{_REPLICATED}.line_changes:write",
        "version_before, index, before, after,",
        "version_before, index, old.stored_directory if old else before, after,",
        symptom="a sharer serves a replaced line that was written before it entered",
    ),
    _bug(
        "removal_ignores_a_new_sharer",
        f"{_REPLICATED}.line_changes:drop",
        "before.lines -= 1",
        "before.lines -= 1; before = line.stored_directory",
        symptom="a sharer serves a removed line that was written before it entered",
    ),
    _bug(
        "tag_ignores_a_new_sharer",
        f"{_REPLICATED}.expiry_and_invalidation:_invalidate_lines",
        "store.sharers.directory_of",
        "lambda line: line.stored_directory",
        symptom="a sharer serves an invalidated line that was written before it entered",
        # The same entry frees the lines of a small tag, which also waits for their holders.
        also=(
            (
                "services.cache.local.invalidations:Invalidations.on_transitions",
                "in INVALIDATING:",
                'in INVALIDATING - {"invalidate"}:',
            ),
        ),
    ),
    _bug(
        "new_key_waits_for_no_sharer",
        f"{_REPLICATED}.line_changes:write",
        "lines.length > length_before",
        "False",
        symptom="a sharer reports a key as missing after its write was acknowledged",
    ),
    _bug(
        "sharer_leaves_without_a_barrier",
        f"{_REPLICATED}.fills:set_sharing",
        "(context.index, (node,))",
        "(context.index, ())",
        symptom="a node that does not know of its withdrawal reports a new key as missing",
    ),
    _bug(
        "node_shares_after_it_left",
        f"{_COHERENCE}._update_sharing",
        "self.is_sharing = ",
        "self.is_sharing |= ",
        symptom="a former sharer reports a new key as missing",
    ),
    _bug(
        "sharer_hits_an_unreleased_version",
        f"{_COHERENCE}._grant_released",
        " or line.version > self._node.released_index()",
        "",
        symptom="a local hit returns a new value while another node serves the old one",
    ),
    _bug(
        "sharer_reads_an_unreleased_version",
        f"{_COHERENCE}.read_shared",
        "max(index, line.version)",
        "index",
        symptom="a sharer returns a new value while another node serves the old one",
    ),
    _bug(
        "sharer_reads_an_unreleased_removal",
        f"{_COHERENCE}.read_shared",
        "self._last_removal(key).log_index",
        "0",
        symptom="a sharer reports a key as missing while another node serves its value",
    ),
    _bug(
        "sharer_reads_without_a_lease",
        f"{_COHERENCE}.read_shared",
        "not self._node.may_serve_locally()",
        "False",
        symptom="a partitioned sharer serves what others have replaced",
    ),
    _bug(
        "snapshot_forgets_the_sharers",
        f"{_REPLICATED}.snapshots:snapshot",
        "if store.sharers.nodes:",
        "if False:",
        symptom="a leader that has loaded a snapshot does not wait for the sharers",
    ),
)
