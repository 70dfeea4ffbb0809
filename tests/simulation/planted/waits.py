"""Planted bugs in lock waits, in their cancellation, and in the stored responses of idempotency keys."""

from tests.simulation.planted import Bug

_WAITING = "services.lock.local.waiting:LockWaits"
_MACHINE = "services.lock.replicated.machine:LockMachine"
_CANCELLING = "services.lock.replicated.cancelling"
_WITHDRAWALS = "services.base.replicated.cancellations:Cancellations"

_IS_HELD = """\
    if hold is None or state.tables.has_expired(hold):
        ended: RenewResult = {"ok": False, "reason": "not_held", "token": stored.get("token", 0)}
        return ended
"""

BUGS = (
    Bug(
        "answer_of_a_cancelled_wait_is_kept",
        "services.base.replicated.idempotency:IdempotencyTable.settle",
        "                self.forget(key)\n",
        "                pass\n",
        group="lock",
        symptom="a lock with two holders by the documented retry",
        also=(
            ("services.lock.replicated.retries:repeat", _IS_HELD, "    if hold is None:\n        return stored\n"),
        ),
    ),
    Bug(
        "hold_goes_with_the_first_request",
        f"{_CANCELLING}:_undo",
        "    if unheard:\n",
        "    if False:\n",
        group="lock",
        symptom="a client that was told ok loses the lock",
    ),
    Bug(
        "hold_is_never_taken_back",
        f"{_CANCELLING}:_undo",
        "    tables.remove_hold(hold)\n",
        "",
        group="lock",
        symptom="a lock that no client knows stays for ever",
    ),
    Bug(
        "withdrawal_is_tried_once",
        f"{_WITHDRAWALS}._cancel_all",
        "                await asyncio.sleep(RETRY_S)\n                continue\n",
        "                self._items.clear()\n                return\n",
        group="lock",
        symptom="a lock is granted later to a client that has gone",
        also=((f"{_WAITING}._on_outcome", 'elif event.answer["ok"] and', "elif False and"),),
    ),
    Bug(
        "stop_answers_nobody_who_waits",
        f"{_WAITING}._refuse_all",
        "for wait in self._waits.values():",
        "for wait in ():",
        group="lock",
        symptom="a node that stops leaves its waiting clients without an answer",
    ),
    Bug(
        "vanished_client_is_not_withdrawn",
        f"{_WAITING}.acquire",
        "except asyncio.CancelledError, OutcomeUnknown:",
        "except OutcomeUnknown:",
        group="lock",
        symptom="a client that leaves is granted the lock later",
        also=((f"{_WAITING}._on_outcome", 'elif event.answer["ok"] and', "elif False and"),),
    ),
    Bug(
        "stop_leaves_withdrawals_unsaid",
        "raft.node.node:RaftNode.stop",
        "            await self._drain()\n",
        "",
        group="lock",
        symptom="a node that stops leaves locks to clients that have gone",
    ),
    Bug(
        "unknown_outcome_ends_a_wait_without_withdrawal",
        f"{_WAITING}.acquire",
        "except asyncio.CancelledError, OutcomeUnknown:",
        "except asyncio.CancelledError:",
        group="lock",
        symptom="a client that was told that the outcome is unknown holds the lock for ever",
        also=((f"{_WAITING}._on_outcome", 'elif event.answer["ok"] and', "elif False and"),),
    ),
    Bug(
        "each_request_has_a_place_of_its_own",
        f"{_MACHINE}._wait",
        "waiter = live_waiter(self.state, context, command.key, command.owner)",
        "waiter = None",
        group="lock",
        symptom="a repeated request does not join the first one, and is rejected as a deadlock",
    ),
    Bug(
        "cycle_over_a_place_in_line_is_not_seen",
        "services.lock.replicated.deadlock_detection:Search._blockers",
        "for ahead in (lock.queue or {}).values():",
        "for ahead in ():",
        group="lock",
        symptom="a deadlock that the machine does not see",
    ),
    Bug(
        "no_request_passes",
        "services.lock.replicated.waiters:_resolve_cycle",
        "if order is None:",
        "if True:",
        group="lock",
        symptom="a deadlock for a lock that no client holds",
    ),
    Bug(
        "who_waits_does_it_again",
        "services.lock.replicated.wait_lists:_drop_done",
        "if waiter.period in periods]",
        "if False]",
        group="lock",
        symptom="what is to be done once in a period is done twice",
    ),
    Bug(
        "who_waits_for_several_has_what_is_free",
        "services.lock.replicated.multi_lock:_wait_for_all",
        "    return add_waiter(state, context, asked)\n",
        "    result = add_waiter(state, context, asked)\n"
        "    for each in asked.per_key() if result.get('waiting') else ():\n"
        "        if state.tables.locks[each.key].first is None:\n"
        "            state.tables.add_hold(each, asked.id, ())\n"
        "    return result\n",
        group="lock",
        symptom="a part of the locks that are asked for together is held",
    ),
    Bug(
        "slots_are_not_counted",
        "services.lock.replicated.records:Lock.admits",
        "return self.taken + asked.take <= min(asked.slots, self.slots)",
        "return True",
        group="lock",
        symptom="more have a lock at one time than it has slots",
    ),
    Bug(
        "snapshot_tells_no_waiter",
        f"{_WAITING}._on_restored",
        "for wait in self._waits.values():",
        "for wait in ():",
        group="lock",
        symptom="a client waits for a decision that is in a snapshot",
    ),
    Bug(
        "absent_node_is_not_noticed",
        "services.lock.local.absent_nodes:absent_nodes",
        "if not node.leads:",
        "if True:",
        group="lock",
        symptom="a lock is granted to a client whose node has died",
    ),
    Bug(
        "earlier_boots_stay_in_line",
        "services.lock.local.absent_nodes:_drop_own",
        "return await _drop(node, command)",
        "return None",
        group="lock",
        symptom="a lock is granted to a client whose node has been started anew",
    ),
    Bug(
        "grants_of_other_nodes_are_taken_back",
        f"{_WAITING}._on_outcome",
        " and event.waiter.startswith(self._prefix)",
        "",
        group="lock",
        symptom="a client loses a lock that it was told of",
    ),
    Bug(
        "only_the_first_request_knows_of_a_grant",
        "services.lock.replicated.state:LockState.grant",
        "tuple(listener.id for listener in waiter.listeners)",
        "(waiter.listeners[0].id,)",
        group="lock",
        symptom="a client that was told ok loses the lock",
    ),
    Bug(
        "answered_wait_is_remembered",
        f"{_WAITING}.acquire",
        "            del self._waits[command.waiter]\n",
        "            pass\n",
        group="lock",
        symptom="a node keeps every wait that it ever had",
    ),
    Bug(
        "key_is_answered_whatever_is_asked",
        "services.base.replicated.machine:ReplicatedMachine._repeat",
        "if row.fingerprint != fingerprint:",
        "if False:",
        group="lock",
        symptom="another request under a used key is told the first one's answer",
    ),
    Bug(
        "answers_are_lost_with_a_snapshot",
        "services.base.replicated.machine:ReplicatedMachine.restore",
        "idempotency.restore(next(records) for _ in range(count))",
        "[next(records) for _ in range(count)]",
        group="lock",
        symptom="a request that is sent again is done again",
    ),
)
