"""Planted bugs in the cache: read leases, invalidation, fill leases and watches."""

from tests.simulation.planted import Bug

_COHERENCE = "services.cache.local.coherence:Coherence"
_INVALIDATIONS = "services.cache.local.invalidations:Invalidations"
_FILLING = "services.cache.local.filling:FillCoordinator"
_CHANGES = "services.cache.local.changes:Changes"
_MACHINE = "services.cache.replicated.machine:CacheMachine"
_STORE = "services.cache.replicated.store:LineStore"

_IS_INVALIDATING = "if transition.cause in INVALIDATING:"
_IS_MORE = "if transition.cause in INVALIDATING - "
_MAY_SERVE = "        if not self._node.may_serve_locally():\n            return None\n"

BUGS = (
    Bug(
        "hit_after_the_lease",
        f"{_COHERENCE}.hit",
        _MAY_SERVE,
        "",
        group="cache",
        symptom="a node that is cut off serves what others have replaced",
    ),
    Bug(
        "lease_is_taken_for_longer",
        "raft.core.lease_records:Leases.on_append_entries",
        "replied_ms + duration_ms",
        "replied_ms + duration_ms * 3 // 2",
        group="cache",
        symptom="a node serves longer than its leader waits for",
    ),
    Bug(
        "new_leader_waits_for_no_earlier_lease",
        "raft.core.lease_records:Leases.on_elected",
        "_Expiry(now_ms + longest_ms)",
        "_Expiry(0)",
        group="cache",
        symptom="a write is acknowledged while a node serves by the lease of the former leader",
    ),
    Bug(
        "write_waits_for_nobody",
        f"{_INVALIDATIONS}.on_transitions",
        _IS_INVALIDATING,
        _IS_MORE + '{"write"}:',
        group="cache",
        symptom="a write is acknowledged while others serve the old value",
    ),
    Bug(
        "write_waits_for_all_but_its_own_node",
        f"{_INVALIDATIONS}.on_transitions",
        "if node != own:",
        "if node != own and transition.after.state_of(node) != 'M':",
        group="cache",
        symptom="a read elsewhere shows a new value while the node that took the write serves the old one",
    ),
    Bug(
        "writer_reads_its_value_too_early",
        f"{_COHERENCE}.on_transitions",
        "            if not transition.version_after:\n",
        "            if transition.after.state_of(self.node_id) == 'M':\n"
        "                self.grant(transition.key, transition.version_after)\n"
        "            if not transition.version_after:\n",
        group="cache",
        symptom="the node that took a write serves the new value while others serve the old one",
    ),
    Bug(
        "removal_waits_for_nobody",
        f"{_INVALIDATIONS}.on_transitions",
        _IS_INVALIDATING,
        _IS_MORE + '{"delete"}:',
        group="cache",
        symptom="a removal is acknowledged while others serve the value",
    ),
    Bug(
        "invalidation_of_a_tag_waits_for_nobody",
        f"{_INVALIDATIONS}.on_invalidated",
        "invalidated.holders",
        "()",
        group="cache",
        symptom="a tag is invalidated while others serve its values",
        also=((f"{_INVALIDATIONS}.on_transitions", _IS_INVALIDATING, _IS_MORE + '{"invalidate"}:'),),
    ),
    Bug(
        "fill_waits_for_nobody",
        "raft.proposals:Proposals.on_applied",
        "if self._core.config.lease_ms and",
        "if 'hit' not in result and self._core.config.lease_ms and",
        group="cache",
        symptom="a read shows the new value while others serve the old one",
    ),
    Bug(
        "repeat_waits_for_nobody",
        "raft.proposals:Proposals.on_applied",
        "if self._core.config.lease_ms and",
        "if 'replayed' not in result and self._core.config.lease_ms and",
        group="cache",
        symptom="a repeated write is acknowledged while others serve the old value",
    ),
    Bug(
        "absence_is_told_too_early",
        f"{_COHERENCE}.is_surely_absent",
        "self._removed.get(key, known_since_ms) <= known_since_ms",
        "True",
        group="cache",
        symptom="a key is told to be absent while others serve its value",
    ),
    Bug(
        "expired_line_is_served",
        f"{_COHERENCE}.hit",
        "if line.expires_at is not None and",
        "if False and",
        group="cache",
        symptom="a value is served past its time to live",
        also=(
            (f"{_INVALIDATIONS}.on_transitions", _IS_INVALIDATING, _IS_MORE + '{"expire"}:'),
        ),
    ),
    Bug(
        "old_version_can_be_swapped",
        f"{_MACHINE}._put",
        "command.if_version != _version(line)",
        "command.if_version != _version(line) and not 0 < command.if_version < _version(line)",
        group="cache",
        symptom="a swap overwrites what its client has not seen",
    ),
    Bug(
        "commit_compares_nothing",
        f"{_MACHINE}._conflict",
        "if version != _version(line):",
        "if False:",
        group="cache",
        symptom="a commit changes values although others are not as its client saw them",
    ),
    Bug(
        "lease_goes_with_its_first_telling",
        f"{_FILLING}._fill_command",
        "bool(caller.claim) and",
        "False and",
        group="cache",
        symptom="a client that was told a lease cannot fill",
    ),
    Bug(
        "lease_that_no_caller_has_stays",
        f"{_FILLING}._return_if_unused",
        "            self._to_return.add(key, (key, lease.token, grant_index))\n",
        "            pass\n",
        group="cache",
        symptom="nobody may fill a key until the lease of a client that has gone ends",
    ),
    Bug(
        "lease_to_nobody_counts_as_told",
        f"{_FILLING}.undo",
        "        if given is None or given.token != token:\n",
        "        if True:\n",
        group="cache",
        symptom="nobody may fill a key until the lease of a client that has gone ends",
    ),
    Bug(
        "write_leaves_the_lease",
        f"{_STORE}._write",
        "if key in self._fill_leases.by_key:",
        "if False:",
        group="cache",
        symptom="a value that was computed before a write replaces what was written",
    ),
    Bug(
        "invalidation_leaves_leases",
        "services.cache.replicated.fill_leases:FillLeases.on_invalidated",
        "if not self.by_key:",
        "if True:",
        group="cache",
        symptom="a value that was computed before its tag was invalidated is stored",
    ),
    Bug(
        "end_of_a_lease_wakes_nobody",
        f"{_FILLING}._on_lease_ended",
        "if wait_list is not None:",
        "if False:",
        group="cache",
        symptom="who waits for a value is not told of it",
    ),
    Bug(
        "forgotten_history_is_no_gap",
        f"{_CHANGES}.watch",
        "since is not None and since < self._kept_after",
        "False",
        group="cache",
        symptom="a watcher that comes again misses changes and is not told so",
    ),
    Bug(
        "snapshot_is_no_gap",
        f"{_CHANGES}._on_restored",
        "if watcher.after < self._kept_after:",
        "if False:",
        group="cache",
        symptom="a watcher misses what a snapshot skipped and is not told so",
    ),
    Bug(
        "watch_goes_on_from_now",
        f"{_CHANGES}.watch",
        "in self._history:\n",
        "in ():\n",
        group="cache",
        symptom="a watcher that comes again misses changes",
    ),
    Bug(
        "changes_of_an_entry_have_one_position",
        "services.cache.local.changes:_changes",
        "(transition.index, ordinal)",
        "(transition.index, number)",
        group="cache",
        symptom="a watcher is told of one change of an entry alone",
    ),
    Bug(
        "slow_watcher_loses_changes",
        f"{_CHANGES}._offer",
        '            self._lose(watcher, change.position, "slow")\n',
        "            pass\n",
        group="cache",
        symptom="a watcher that reads late misses changes and is not told so",
    ),
    Bug(
        "end_of_a_stream_is_not_told",
        "services.cache.watching:watch_changes",
        '        yield [Event("end", msgspec.convert({"reason": error.reason}, End))]\n',
        "",
        group="cache",
        symptom="a stream of changes breaks when its node stops",
    ),
)
