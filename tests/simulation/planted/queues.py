"""Planted bugs in queues: delivery, acknowledgement, ordering and waiting consumers."""

from tests.simulation.planted import Bug

_MACHINE = "services.queue.replicated.machine:QueueMachine"
_ENDING = "services.queue.replicated.life_cycle.ending"
_STORE = "services.queue.replicated.storage.store:QueueStore"
_LIFE_CYCLE = "services.queue.replicated.life_cycle.transitions"
_NEW_MESSAGE = "services.queue.replicated.model.messages:new_message"
_GROUPS = "services.queue.replicated.indexes.message_groups"
_DISPATCHER = "services.queue.replicated.delivery.dispatcher:Dispatcher"
_CONSUMING = "services.queue.local.consuming"
_WAITING = "services.queue.local.waiting"

_IS_CURRENT = "if receipt is None or receipt == str(message.receipt):"
_STANDS = """\
            message = current_delivery(self.store, int(delivery["msg_id"]), delivery["receipt"])
"""
_IS_THERE = """\
            message = self.store.messages.get(int(delivery["msg_id"]))
"""
_BURY = "        dead_letter(store, context, queue, message_id, message, reason=reason, is_late=is_late)\n"
_ANNOUNCE = "self._announce(queue)"

BUGS = (
    Bug(
        "ttl_removes_a_started_job",
        f"{_STORE}.outlasts_ttl",
        "and message.has_started",
        "and False",
        group="queue",
        symptom="a job that has failed or crashed vanishes without a dead letter",
    ),
    Bug(
        "delivery_to_nobody_stays_out",
        f"{_CONSUMING}:_dequeue",
        "call.undo = partial(local.undelivered.requeue, result)",
        "pass",
        group="queue",
        symptom="a message that reached no consumer is hidden until its visibility ends",
    ),
    Bug(
        "delivery_decided_for_nobody_stays_out",
        f"{_CONSUMING}:_dequeue",
        "call.on_undelivered = local.undelivered.requeue",
        "pass",
        group="queue",
        symptom="a message that is delivered after its consumer has gone is hidden until its visibility ends",
    ),
    Bug(
        "delivery_to_nobody_counts",
        f"{_ENDING}:Finisher.give_back",
        "unseen=not command.seen",
        "unseen=False",
        group="queue",
        symptom="a message becomes a dead letter by deliveries that reached nobody",
    ),
    Bug(
        "ended_delivery_can_be_acknowledged",
        f"{_ENDING}:current_delivery",
        _IS_CURRENT,
        "if True:",
        group="queue",
        symptom="a consumer whose time is over takes the message from the next one",
    ),
    Bug(
        "ended_delivery_is_told_again",
        f"{_MACHINE}.repeat",
        _STANDS,
        _IS_THERE,
        group="queue",
        symptom="a request that is sent again is given a message that is another consumer's",
    ),
    Bug(
        "extended_visibility_stays",
        f"{_ENDING}:Finisher.extend",
        "context.time_ms + visibility_ms",
        "message.due_ms",
        group="queue",
        symptom="a message is given to another although its consumer asked for more time",
    ),
    Bug(
        "restored_queue_knows_no_deadlines",
        f"{_STORE}.restore",
        "self._set_deadlines(message_id, message)",
        "pass",
        group="queue",
        symptom="what was delivered or delayed when a snapshot was taken never comes back",
    ),
    Bug(
        "nack_forgets_its_delay",
        f"{_ENDING}:Finisher.nack",
        "            command.delay_ms,\n",
        "            0,\n",
        group="queue",
        symptom="a message that was given back for later comes at once",
    ),
    Bug(
        "delay_ends_early",
        _NEW_MESSAGE,
        "now_ms + delay_ms if delay_ms else 0",
        "now_ms + delay_ms // 2 if delay_ms else 0",
        group="queue",
        symptom="a delayed message is delivered before its time",
    ),
    Bug(
        "returned_message_goes_to_the_end",
        "services.queue.replicated.indexes.lanes:Lanes.add",
        "if is_returned:",
        "if False:",
        group="queue",
        symptom="a message that came back is overtaken by later ones",
    ),
    Bug(
        "dead_letter_is_lost",
        f"{_LIFE_CYCLE}:requeue",
        _BURY,
        '        store.remove(queue, message_id, message, "deleted")\n',
        group="queue",
        symptom="a message that was delivered too often is gone",
    ),
    Bug(
        "end_of_a_visibility_is_no_delivery",
        f"{_LIFE_CYCLE}:on_due",
        "message, is_late=True)",
        "message, unseen=True)",
        group="queue",
        symptom="a message whose consumers die is delivered for ever",
    ),
    Bug(
        "cancelled_message_comes_again",
        f"{_LIFE_CYCLE}:cancel",
        "expires_ms=CANCELLED_MS",
        "expires_ms=message.expires_ms",
        group="queue",
        symptom="a message that was cancelled while a consumer had it is delivered to the next one",
    ),
    Bug(
        "two_of_a_group_are_under_way",
        f"{_GROUPS}:MessageGroups.is_free",
        "group not in self._in_progress and ",
        "",
        group="queue",
        symptom="a message is delivered while a consumer works on another one of its group",
    ),
    Bug(
        "group_goes_on_without_what_failed",
        f"{_GROUPS}:_is_in_progress",
        "message.state == DELAYED and message.receipt > 0",
        "False",
        group="queue",
        symptom="the next of a group is delivered while one that was given back waits for its delay",
    ),
    Bug(
        "restored_queue_forgets_ids",
        "services.queue.replicated.persistence.snapshots:read_into",
        "                store.queues[name].ids.window.hashed.restore(offset, chunk)\n",
        "                pass\n",
        group="queue",
        symptom="a message is put in twice after a snapshot, in spite of its dedup_id",
    ),
    Bug(
        "expired_message_is_not_counted",
        f"{_LIFE_CYCLE}:expire",
        '"expired"',
        '"deleted"',
        group="queue",
        symptom="the counters do not add up",
    ),
    Bug(
        "key_is_known_at_one_node",
        "services.base.api.call:Call.replicate_at",
        "        key = self.idempotency_key\n",
        '        key = f"{self.idempotency_key} {self.context.node_id}"\n',
        group="queue",
        symptom="a message is put in twice by a repeat at another node",
    ),
    Bug(
        "end_of_a_visibility_wakes_nobody",
        f"{_DISPATCHER}.on_changed",
        _ANNOUNCE,
        f"(old and old.state == IN_FLIGHT) or {_ANNOUNCE}",
        group="queue",
        symptom="a consumer sleeps on although a message came back",
    ),
    Bug(
        "end_of_a_delay_wakes_nobody",
        f"{_DISPATCHER}.on_changed",
        _ANNOUNCE,
        f"(old and old.state == 1) or {_ANNOUNCE}",  # 1 is `DELAYED`, which the module does not import.
        group="queue",
        symptom="a consumer sleeps on although a delayed message became ready",
    ),
    Bug(
        "end_of_a_pause_wakes_nobody",
        f"{_DISPATCHER}.on_configured",
        "if before.paused:",
        "if False:",
        group="queue",
        symptom="consumers sleep on although their queue is delivered from again",
    ),
    Bug(
        "wake_up_goes_with_its_consumer",
        f"{_WAITING}:WaitLists._end_claim",
        "self._wake_for(name)",
        "pass",
        group="queue",
        symptom="a message is ready, and the next consumer in line sleeps on",
    ),
    Bug(
        "stop_wakes_no_consumer",
        f"{_WAITING}:WaitLists._wake_all",
        "in self._waiters():",
        "in ():",
        group="queue",
        symptom="a node that stops leaves its waiting consumers without an answer",
    ),
    Bug(
        "first_queue_starves_the_others",
        "services.queue.replicated.delivery.turns:Turns.take_turn",
        "queue.turn = self.last_turn = self.last_turn + 1",
        "pass",
        group="queue",
        symptom="a set delivers from a queue with a backlog, while another of its queues waits",
    ),
)
