"""Reference model for `QueueMachine`. It scans one list of messages and has no heap, index or lazy deletion."""

from itertools import takewhile
from typing import Any
from unittest.mock import ANY

from mufakat_server.services.queue.replicated.model import commands


class ReferenceQueues:
    """The simplest possible implementation of the queue commands."""

    def __init__(self) -> None:
        self.messages: list[dict[str, Any]] = []
        self.next_id = 1
        self.next_receipt = 1
        self.became_ready = 0
        #: Queue and priority -> the number of turns of groups for which the next message without a group waits.
        self.ahead: dict[tuple[str, int], int] = {}
        #: Settings of each existing queue.
        self.settings: dict[str, dict[str, int]] = {}
        #: The queues that were announced to waiting consumers.
        self.told: set[str] = set()
        #: The number of each queue's last turn in a set, and the highest such number.
        self.turns: dict[str, int] = {}
        self.last_turn = 0
        #: Changed message groups, in order. The next message of each becomes deliverable at the end of the entry.
        self.moved: dict[tuple[str, str], None] = {}
        #: Open deduplication windows as (queue, `dedup_id`, message id, start time).
        self.recent: list[tuple[str, str, int, int]] = []

    def advance(self, now_ms: int) -> None:
        """Handles all due deadlines. The queues take turns, beginning with the earliest deadline."""
        served: list[str] = []
        while self._do_next_due(now_ms, served):
            pass
        for queue in self.settings:
            while (old := self._too_old_or_too_many(now_ms, queue)) is not None:
                self._drop(old)
        self.recent = [each for each in self.recent if each[3] + self.settings[each[0]]["dedup_window_ms"] > now_ms]
        self._let_in_line(now_ms)

    def _do_next_due(self, now_ms: int, served: list[str]) -> bool:
        due = [(when, m["id"], m) for m in self.messages if (when := self._deadline(m)) and when <= now_ms]
        if not due:
            return False
        message = self._take_turn(due, served)
        if message["state"] == "in_flight" and message.get("interrupted") == message["receipt"]:
            self.on_nack(now_ms, commands.Nack(message["id"], unseen=True, interrupted=True))
        elif message["state"] == "in_flight":
            self._give_back(now_ms, message, is_answered=False, is_late=True)
        elif message["state"] == "delayed" and not message["date"] and message["due"] <= now_ms:
            self._end_delay(now_ms, message)
        else:
            self._expire(now_ms, message)
        return True

    @staticmethod
    def _take_turn(due: list[tuple[int, int, dict[str, Any]]], served: list[str]) -> dict[str, Any]:
        last_turns = {name: turn for turn, name in enumerate(served)}
        _, _, message = min(due, key=lambda entry: (last_turns.get(entry[2]["queue"], -1), entry[:2]))
        served.append(message["queue"])
        return message

    def _too_old_or_too_many(self, now_ms: int, queue: str) -> dict[str, Any] | None:
        """Returns the next message to drop: the oldest dead letter if due, or an expired head message."""
        settings = self.settings[queue]
        dead = [m for m in self.messages if m["queue"] == queue and m["state"] == "dead"]
        dead.sort(key=lambda m: (m["since"], m["id"]))
        size = sum(map(self._bytes, dead))
        used = {"max_dead": len(dead), "max_dead_bytes": size}
        is_over = any(settings[name] is not None and used[name] > settings[name] for name in used)
        if dead and (is_over or self._is_expired(now_ms, dead[0])):
            return dead[0]
        return next((head for head in self._heads(queue) if self._is_expired(now_ms, head)), None)

    def used_bytes(self) -> int:
        """The limits for all messages do not count a source, a first delivery, or a failure up to 48 bytes of its
        reason."""
        sent = [{**each, "source": "", "first_ms": 0, "failure": ()} for each in self.messages]
        reasons = [each["failure"][1] for each in self.messages if each["failure"]]
        excess = sum(max(0, len(each) * (1 if each.isascii() else 4) - 48) for each in reasons)
        return sum(map(self._bytes, sent)) + excess

    def _bytes(self, message: dict[str, Any]) -> int:
        """Returns the accounted size of a message. A text that is not pure ASCII counts four bytes per character."""
        texts = (message["group"], message["dedup_id"], message["source"], *message["failure"])
        texts += (message["cause"],) if message["has_failed_again"] else ()
        size = 300 + len(message["payload"]) + 200 * bool(message["group"]) + 300 * bool(message["dedup_id"])
        size += len(message["headers"]) + 100 * bool(message["headers"] or message["source"] or message["first_ms"])
        size += 250 * message["has_failed_again"]
        return size + sum(len(text) * (1 if text.isascii() else 4) for text in texts)

    def _heads(self, queue: str) -> list[dict[str, Any]]:
        """Returns the first message of each part of each priority."""
        heads: dict[tuple[int, str], dict[str, Any]] = {}
        for message in self._ready(queue):
            heads.setdefault((message["priority"], self._part_of(message)), message)
        return list(heads.values())

    def oldest_age_s(self, now_ms: int, queue: str) -> float | None:
        held_up = [m for m in self.messages if m["queue"] == queue and m["state"] == "ready" and not m["in_line"]]
        oldest = [*self._heads(queue), *sorted(held_up, key=lambda m: m["position"])[:1]]
        return (now_ms - min(m["since"] for m in oldest)) / 1000 if oldest else None

    def next_due_ms(self) -> int | None:
        """Returns the time of the next deadline, or None if there is no deadline."""
        dues = [due_ms for message in self.messages if (due_ms := self._deadline(message))]
        for queue, settings in self.settings.items():
            dead = [m for m in self.messages if m["queue"] == queue and m["state"] == "dead"]
            dues += [m["since"] + settings["dead_ttl_ms"] for m in dead if settings["dead_ttl_ms"]]
            heads = [head for head in self._heads(queue) if settings["message_ttl_ms"] and not head["expires"]]
            dues += [head["arrived"] + settings["message_ttl_ms"] for head in heads]
            dues += [since_ms + settings["dedup_window_ms"] for of, _, _, since_ms in self.recent if of == queue]
        return min(dues, default=None)

    def apply(self, now_ms: int, command: Any, part: int = 0) -> dict[str, Any]:
        """Applies a command. `part` is its index in the log entry. Only the first command advances the time."""
        if not part:
            self.advance(now_ms)
        answer = getattr(self, "on_" + command.OP)(now_ms, command)
        self._let_in_line(now_ms)
        return answer

    def on_enq(self, now_ms: int, command: commands.Enqueue) -> dict[str, Any]:
        if command.dedup_id and (first := self._first_with(now_ms, command.queue, command.dedup_id)):
            return {"ok": True, "msg_id": str(first), "duplicate": True}
        self._queue(command.queue)
        if command.dedup_id and not command.until_done:
            self.recent = [each for each in self.recent if each[:2] != (command.queue, command.dedup_id)]
            self.recent.append((command.queue, command.dedup_id, self.next_id, now_ms))
        message = {
            "enqueued": now_ms,
            "arrived": float("inf") if command.delay_ms or command.date_ms else now_ms,
            "since": now_ms,
            "id": self.next_id,
            "queue": command.queue,
            "payload": command.payload,
            "priority": command.priority,
            "expires": now_ms + command.ttl_ms if command.ttl_ms else 0,
            "state": "delayed",
            "due": 0 if command.date_ms else now_ms + command.delay_ms,
            "date": command.date_ms,
            "receipt": 0,
            "deliveries": 0,
            "place": 0,
            "position": self.next_id,
            "cancelled": False,
            "group": command.group,
            "dedup_id": command.dedup_id if command.until_done else "",
            "in_line": False,
            "failure": (),
            "headers": command.headers,
            "source": "",
            "is_dead_letter": False,
            # Why a forwarded dead letter has failed in its source. None for other messages.
            "cause": None,
            "has_failed_again": False,
            "first_ms": 0,
            "unanswered": 0,
            "has_started": False,
        }
        self.next_id += 1
        self.messages.append(message)
        if not command.delay_ms and not command.date_ms:
            self._make_ready(message)
        return {"ok": True, "msg_id": str(message["id"])}

    def _first_with(self, now_ms: int, queue: str, dedup_id: str) -> int:
        window_ms = self.settings[queue]["dedup_window_ms"] if queue in self.settings else 0
        for of, id, message_id, since_ms in self.recent:
            if (of, id) == (queue, dedup_id) and since_ms + window_ms > now_ms:
                return message_id
        there = [m for m in self.messages if (m["queue"], m["dedup_id"]) == (queue, dedup_id)]
        holders = [m for m in reversed(there) if m["state"] != "dead" and not m["source"]]
        for message in holders:
            if not message["cancelled"] and (
                message["state"] == "in_flight" or not self._is_expired(now_ms, message)
            ):
                return message["id"]
        for message in holders[:1]:
            # The message is cancelled or expired, so it releases its `dedup_id`.
            message["dedup_id"] = ""
            self._note(message)
            if message["state"] != "in_flight":
                self._drop(message)
        return 0

    def on_enq_batch(self, now_ms: int, command: commands.EnqueueBatch) -> dict[str, Any]:
        more = command.more or [()] * len(command.messages)
        rows = zip(command.messages, more, command.dates_ms or [0] * len(more), strict=True)
        enqueued = [commands.Enqueue(*new, *each, date_ms=date_ms) for new, each, date_ms in rows]
        answers = [self.on_enq(now_ms, each) for each in enqueued]
        duplicates = [answer["msg_id"] for answer in answers if "duplicate" in answer]
        told = {"ok": True, "msg_ids": [answer["msg_id"] for answer in answers]}
        return {**told, "duplicates": duplicates} if duplicates else told

    def on_deq(self, now_ms: int, command: commands.Dequeue) -> dict[str, Any]:
        out, groups = [], []
        while len(out) < command.max:
            message = self._next_in(now_ms, groups) if command.OP == "receive" else None
            message = message or self._next_ready(now_ms, command.queue) or self._next_in(now_ms, groups)
            if message is None:
                break
            out.append(self._deliver(now_ms, command, message, groups))
            if command.wall_ms and (message["deliveries"] == 1 or not message["first_ms"]):
                message["first_ms"] = command.wall_ms
        return {"messages": out}

    def on_deq_set(self, now_ms: int, command: commands.DequeueFromSet) -> dict[str, Any]:
        out, groups = [], []
        while len(out) < command.max:
            message = self._next_of_set(now_ms, command) or self._next_in(now_ms, groups, not command.names)
            if message is None:
                break
            out.append(self._deliver(now_ms, command, message, groups))
        return {"messages": out}

    def _next_of_set(self, now_ms: int, command: commands.DequeueFromSet) -> dict[str, Any] | None:
        failed = {
            each["dead_letter_queue"] for name, each in self.settings.items() if each["dead_letter_queue"] != name
        }
        names = command.names or [
            name for name in self.settings if name.startswith(command.key) and name not in failed
        ]
        for name in names if command.is_strict else sorted(names, key=lambda each: (self.turns.get(each, 0), each)):
            ready = [m for m in self._ready(name) if command.names or not m["is_dead_letter"]]
            if ready and not self.settings[name]["paused"]:
                self.turns[name] = self.last_turn = self.last_turn + 1
                if message := self._next_ready(now_ms, name, not command.names):
                    return message
        return None

    def _deliver(self, now_ms: int, command: Any, message: dict[str, Any], groups: list[Any]) -> dict[str, Any]:
        if command.several and message["group"]:
            groups.append((message["queue"], message["group"]))
        self._note(message)
        visibility_ms = command.visibility_ms or self.settings[message["queue"]]["visibility_ms"]
        self._leave_line(message)
        message.update(
            state="in_flight",
            due=now_ms + visibility_ms,
            receipt=self.next_receipt,
            deliveries=message["deliveries"] + 1,
            consumer=(command.consumer, command.node) if command.consumer else None,
        )
        self.next_receipt += 1
        is_last = 0 < self.settings[message["queue"]]["max_deliveries"] <= message["deliveries"]
        return {
            **({"last_attempt": True} if is_last else {}),
            **({"group": message["group"]} if message["group"] else {}),
            "age_s": (now_ms - message["enqueued"]) / 1000,
            **({"headers": message["headers"]} if message["headers"] else {}),
            **({"source": message["source"]} if message["cause"] is not None else {}),
            **({"failure": message["cause"]} if message["cause"] else {}),
            **({"suspect": True} if message["unanswered"] >= 2 else {}),
            "msg_id": str(message["id"]),
            "payload": message["payload"],
            "receipt": str(message["receipt"]),
            "delivery": message["deliveries"],
            "visibility": visibility_ms / 1000,
            "queue": message["queue"],
        }

    def on_receive(self, now_ms: int, command: commands.Receive) -> dict[str, Any]:
        answer = self.on_deq(now_ms, command)
        if not answer["messages"]:
            return answer
        visibility_ms = command.visibility_ms or self.settings[command.queue]["visibility_ms"]
        return {**answer, "received_ms": now_ms, "due_ms": now_ms + visibility_ms}

    def on_pop(self, now_ms: int, command: commands.Pop) -> dict[str, Any]:
        message = self._next_ready(now_ms, command.queue)
        if message is None:
            return {"ok": False, "reason": "empty"}
        self._drop(message)
        return {
            "ok": True,
            "item": message["payload"],
            "msg_id": str(message["id"]),
            "delivery": message["deliveries"] + 1,
            "queue": message["queue"],
        }

    def on_ack(self, now_ms: int, command: commands.Ack) -> dict[str, Any]:
        message, refusal = self._current(command)
        if refusal:
            return refusal
        self._drop(message)
        return {"ok": True}

    def on_ack_then(self, now_ms: int, command: commands.AckThen) -> dict[str, Any]:
        is_cancelled = self._current(command)[0].get("cancelled")
        answer = self.on_ack(now_ms, commands.Ack(command.msg_id, command.receipt))
        if answer["ok"] and is_cancelled:
            return {"ok": False, "reason": "message_cancelled", "detail": ANY}
        return self.on_enq_batch(now_ms, command) if answer["ok"] else answer

    def on_ack_batch(self, now_ms: int, command: commands.AckBatch) -> dict[str, Any]:
        results = [{"msg_id": str(each[0]), **self.on_ack(now_ms, commands.Ack(*each))} for each in command.messages]
        refused = [result for result in results if not result["ok"]]
        return {"ok": not refused, **({"reason": refused[0]["reason"]} if refused else {}), "results": results}

    def on_nack(self, now_ms: int, command: commands.Nack, is_answered: bool = True) -> dict[str, Any]:
        message, refusal = self._current(command)
        if refusal:
            return refusal
        message["deliveries"] -= command.unseen
        message["has_started"] |= command.interrupted
        delay_ms, settings = command.delay_ms, self.settings[message["queue"]]
        if command.backs_off and not (delay_ms or command.unseen) and settings["retry_ms"] is None:
            grown_ms = 1_000 * settings["retry_factor"] ** (message["deliveries"] - 2)
            delay_ms = min(grown_ms, settings["retry_ms_max"] or 300_000) if message["deliveries"] > 1 else 0
        state = self._give_back(now_ms, message, delay_ms, command.unseen, command.reason, is_answered)
        return {"ok": True, "state": state}

    def on_give_back(self, now_ms: int, command: commands.GiveBack) -> dict[str, Any]:
        for delivery in command.deliveries:
            nack = commands.Nack(*delivery, unseen=not command.seen)
            message, refusal = self._current(nack)
            if not refusal and message.get("interrupted") != message["receipt"]:
                self.on_nack(now_ms, nack, is_answered=False)
        return {"ok": True}

    def on_extend(self, now_ms: int, command: commands.Extend) -> dict[str, Any]:
        message, refusal = self._current(command)
        if refusal:
            return refusal
        visibility_ms = command.visibility_ms or self.settings[message["queue"]]["visibility_ms"]
        message["due"] = now_ms + visibility_ms
        if command.interrupted:
            message["interrupted"] = message["receipt"]
        if message["cancelled"]:
            return {"ok": False, "reason": "message_cancelled"}
        return {"ok": True, "expires_in_s": visibility_ms / 1000}

    def on_reject(self, now_ms: int, command: commands.Reject) -> dict[str, Any]:
        message, refusal = self._current(command)
        if refusal:
            return refusal
        if message["cancelled"]:
            self._drop(message)
        else:
            self._bury(now_ms, message, command.reason)
        return {"ok": True}

    def on_cancel(self, now_ms: int, command: commands.Cancel) -> dict[str, Any]:
        results = [{"msg_id": str(id), "state": self._cancel(now_ms, id, command.queue)} for id in command.msg_ids]
        return {"ok": True, "results": results}

    def _cancel(self, now_ms: int, message_id: int, queue: str) -> str:
        for message in [each for each in self.messages if queue in ("", each["queue"])]:
            if message["id"] == message_id and message["state"] == "dead" and queue:
                return "not_found" if self._is_expired(now_ms, message) else "dead"
            if message["id"] == message_id and message["state"] == "in_flight":
                message["cancelled"] = True
                return "in_flight"
            if message["id"] == message_id and message["state"] != "dead" and not self._is_expired(now_ms, message):
                self._drop(message)
                return "cancelled"
        return "not_found"

    def on_config(self, now_ms: int, command: commands.Configure) -> dict[str, Any]:
        settings = self._queue(command.queue)
        was_paused, failed = settings["paused"], settings["dead_letter_queue"]
        for name, before in settings.items():
            changed = getattr(command, name)
            settings[name] = before if changed is None else changed
        settings.update(dict.fromkeys(command.unset))
        if command.dead_letter_queue:
            self._queue(command.dead_letter_queue)
        if was_paused:
            self._tell(command.queue)
        self._tell_prefixes(command.queue, failed)
        return {"ok": True}

    def on_purge(self, now_ms: int, command: commands.Purge) -> dict[str, Any]:
        names = [("ready", "delayed", "in_flight", "dead")[state] for state in command.states]
        gone = [m for m in self.messages if m["queue"] == command.queue and m["state"] in names]
        for message in gone:
            self._drop(message)
        return {"ok": True, "purged": len(gone), "more": False, "before_id": self.next_id}

    def on_delete(self, now_ms: int, command: commands.Delete) -> dict[str, Any]:
        in_flight = len(self.ids(command.queue, "in_flight"))
        if in_flight and not command.force:
            return {"ok": False, "reason": "in_flight", "in_flight": in_flight}
        purged = self.on_purge(now_ms, commands.Purge(command.queue, (0, 1, 2, 3)))
        self.recent = [each for each in self.recent if each[0] != command.queue]
        settings = self.settings.pop(command.queue, {})
        self._tell_prefixes(command.queue, settings.get("dead_letter_queue", ""))
        return {"deleted": bool(settings), **purged}

    def on_redrive(self, now_ms: int, command: commands.Redrive) -> dict[str, Any]:
        there = [m for m in self.messages if m["queue"] == command.queue]
        dead = [m for m in there if m["state"] == "dead" or (command.ids and self._can_return(m))]
        dead = [m for m in dead if not command.ids or m["id"] in command.ids]
        result = {"ok": True, "moved": len(dead), "more": False, "before_id": self.next_id}
        fresh = {"receipt": 0, "deliveries": 0, "failure": (), "expires": 0, "first_ms": 0, "is_dead_letter": False}
        for moved, message in enumerate(sorted(dead, key=lambda m: m["id"])):
            changes = fresh
            if message["state"] != "dead":
                alive = {"source": "", "cause": None, "has_failed_again": False, "unanswered": 0}
                changes = fresh | alive | {"queue": message["source"], "enqueued": now_ms}
            if limit := self._exceeded_limit(message | changes):
                return result | {"moved": moved, "limit": limit}
            if message["state"] != "dead":
                self._leave_line(message)
                self._note(message)
            message.update(changes, arrived=now_ms, since=now_ms)
            self._requeue(message)
        return result

    def _can_return(self, message: dict[str, Any]) -> bool:
        return message["state"] != "in_flight" and message["cause"] is not None and message["source"] in self.settings

    def on_change_delay(self, now_ms: int, command: commands.ChangeDelay) -> dict[str, Any]:
        if command.queue not in self.settings:
            return {"ok": True, "changed": 0, "more": False}
        delayed = [m for m in self.messages if (m["queue"], m["state"]) == (command.queue, "delayed")]
        changed = [m for m in delayed if not m["receipt"] and m["due"] - m["enqueued"] == command.old_ms]
        for message in changed:
            message["due"] = message["enqueued"] + command.new_ms
            self._note(message)
            if message["due"] <= now_ms:
                self._end_delay(now_ms, message)
        return {"ok": True, "changed": len(changed), "more": False, "before_id": self.next_id}

    def on_reach_date(self, now_ms: int, command: commands.ReachDate) -> dict[str, Any]:
        served: list[str] = []
        while due := [(m["date"], m["id"], m) for m in self.messages if 0 < m["date"] <= command.wall_ms]:
            self._end_delay(now_ms, self._take_turn(due, served))
        return {"ok": True}

    def _end_delay(self, now_ms: int, message: dict[str, Any]) -> None:
        message.update(date=0, since=now_ms, arrived=min(message["arrived"], now_ms))
        if self._is_expired(now_ms, message):
            self._expire(now_ms, message)
        else:
            self._make_ready(message)

    def _expire(self, now_ms: int, message: dict[str, Any]) -> str:
        if not (message["expires"] and message["has_started"]):
            self._drop(message)
            return "expired"
        consumer, cause = message["failure"] or (self._consumer_of(message), "")
        message["consumer"] = (consumer, "")
        reason = "the message's ttl ended after its job had started"
        self._bury(now_ms, message, f"{reason}; its last failure: {cause}" if cause else reason)
        return "dead"

    @staticmethod
    def _consumer_of(message: dict[str, Any]) -> str:
        return message["consumer"][0] if message["state"] == "in_flight" and message["consumer"] else ""

    def ids(self, queue: str, state: str) -> list[int]:
        """Returns the message ids in a state. Ready messages are in delivery order, and others are sorted by id."""
        if state == "ready":
            return [m["id"] for m in self._ready(queue)]
        return sorted(m["id"] for m in self.messages if m["queue"] == queue and m["state"] == state)

    def shown(self, now_ms: int, queue: str, state: str) -> list[int]:
        """Returns the ids that `peek` shows, including blocked messages and excluding expired messages."""
        messages = {m["id"]: m for m in self.messages}
        ids = self.ids(queue, state)
        if state == "ready":
            there = [m for m in self.messages if m["queue"] == queue and m["state"] == state]
            ids += [m["id"] for m in sorted(there, key=lambda m: m["position"]) if not m["in_line"]]
        return [id for id in ids if state == "in_flight" or not self._is_expired(now_ms, messages[id])]

    def consumers(self) -> dict[int, tuple[str, str] | None]:
        """Returns (consumer, node) for each message, or None if it is not in flight or its consumer is anonymous."""
        return {m["id"]: m["consumer"] if m["state"] == "in_flight" else None for m in self.messages}

    def _queue(self, name: str) -> dict[str, int]:
        plain = {
            "visibility_ms": 30_000,
            "max_deliveries": 20,
            "message_ttl_ms": 0,
            "paused": False,
            "max_dead": None,
            "max_dead_bytes": None,
            "dead_ttl_ms": None,
            "retry_ms": None,
            "retry_factor": 2,
            "retry_ms_max": None,
            "dedup_window_ms": 300_000,
            "dead_letter_queue": "",
            "max_messages": 10_000_000,
            "max_bytes": None,
        }
        if name not in self.settings:
            self.turns[name] = self.last_turn
        return self.settings.setdefault(name, plain)

    def _tell(self, queue: str) -> None:
        if self._ready(queue) and not self.settings[queue]["paused"]:
            self.told.add(queue)

    def _tell_prefixes(self, source: str, failed: str) -> None:
        """Announces the former `dead_letter_queue` of `source` if no other queue has it."""
        sources = [name for name, each in self.settings.items() if each["dead_letter_queue"] == failed != name]
        if failed != source and not sources:
            self._tell(failed)

    def _next_ready(self, now_ms: int, queue: str, is_prefix: bool = False) -> dict[str, Any] | None:
        while message := next(iter(self._ready(queue, is_prefix)), None):
            if self.settings[queue]["paused"]:
                return None
            if not self._is_expired(now_ms, message):
                if self._part_of(message) == "plain":
                    self._put_plain_last(message)
                return message
            self._drop(message)
        return None

    def _next_in(self, now_ms: int, groups: list[tuple[str, str]], is_prefix: bool = False) -> dict[str, Any] | None:
        """Returns the next message of one of `groups`, which are tried in round-robin order."""
        while groups:
            waiting = self._waiting(*groups.pop(0))
            if (
                waiting
                and not self._is_expired(now_ms, waiting[0])
                and not (is_prefix and waiting[0]["is_dead_letter"])
            ):
                return waiting[0]
        return None

    def _waiting(self, queue: str, group: str) -> list[dict[str, Any]]:
        """Returns a message group's blocked messages in order. A FIFO queue stops at the first delayed one."""
        of_group = [m for m in self.messages if (m["queue"], m["group"]) == (queue, group)]
        of_group.sort(key=lambda m: m["position"])
        if queue.endswith(".fifo"):
            of_group = [*takewhile(lambda m: m["state"] != "delayed" or m["receipt"], of_group)]
        return [m for m in of_group if m["state"] == "ready" and not m["in_line"]]

    def _let_in_line(self, now_ms: int) -> None:
        """Makes the first unexpired message of each changed message group deliverable.

        Skips a message group that already has a message that is deliverable, in flight or waiting for a retry.
        """
        for queue, group in self.moved:
            of_group = [m for m in self.messages if (m["queue"], m["group"]) == (queue, group)]
            has_one_under_way = any(
                m["in_line"] or m["state"] == "in_flight" or (m["state"] == "delayed" and m["receipt"])
                for m in of_group
            )
            waiting = [] if has_one_under_way else self._waiting(queue, group)
            while waiting and self._is_expired(now_ms, waiting[0]):
                self._drop(waiting.pop(0))
            if waiting:
                self._line_up(waiting[0])
        self.moved.clear()

    def _line_up(self, message: dict[str, Any]) -> None:
        self.became_ready += 1
        if self._part_of(message) == "plain" and not self._count_beside(message, "plain"):
            self._put_plain_last(message)
        message.update(in_line=True, place=self.became_ready)
        self._tell(message["queue"])

    def _note(self, message: dict[str, Any]) -> None:
        if message["group"]:
            self.moved[message["queue"], message["group"]] = None

    def _drop(self, message: dict[str, Any]) -> None:
        self._leave_line(message)
        self.messages.remove(message)
        self._note(message)

    def _note_failure(self, message: dict[str, Any], reason: str) -> None:
        message["failure"] = ((message["consumer"] or ("",))[0], reason)
        message["has_failed_again"] = message["cause"] is not None

    def _bury(self, now_ms: int, message: dict[str, Any], reason: str, is_late: bool = False) -> None:
        self._note_failure(message, reason)
        self._leave_line(message)
        message.update(state="dead", date=0, unanswered=0, since=now_ms)
        self._note(message)
        queue = message["queue"]
        to = self.settings[queue]["dead_letter_queue"]
        anew = {"first_ms": 0, "receipt": 0, "deliveries": 0}
        moved = {**message, **anew, "queue": to, "source": queue, "is_dead_letter": True}
        moved.update(cause=reason or "it was not acknowledged in time" * is_late, has_failed_again=False)
        if to in self.settings and to != queue and not self._exceeded_limit(moved) and not self._is_stopped(to):
            message.update(moved, expires=0, arrived=now_ms)
            self._requeue(message)

    def _requeue(self, message: dict[str, Any]) -> None:
        if message["group"]:
            message["position"] = self.next_id
            self.next_id += 1
        self._make_ready(message)

    def _is_stopped(self, queue: str) -> bool:
        size = sum(self._bytes(m) for m in self.messages if m["queue"] == queue and m["state"] == "dead")
        return size > (self.settings[queue]["max_bytes"] or size)

    def _exceeded_limit(self, new: dict[str, Any]) -> str | None:
        """Returns the limit of its queue that the message would exceed, or None."""
        there = [m for m in self.messages if m["queue"] == new["queue"] and m["state"] != "dead"]
        settings, size = self.settings[new["queue"]], sum(map(self._bytes, [*there, new]))
        if len(there) >= settings["max_messages"]:
            return "max_messages"
        return "max_bytes" if size > (settings["max_bytes"] or size) else None

    def _ready(self, queue: str, is_prefix: bool = False) -> list[dict[str, Any]]:
        ready = [m for m in self.messages if m["queue"] == queue and m["state"] == "ready" and m["in_line"]]
        ready.sort(key=lambda m: m["id"] if m["receipt"] else m["place"])
        ready, found = [m for m in ready if not (is_prefix and m["is_dead_letter"])], []
        for priority in sorted({m["priority"] for m in ready}, reverse=True):
            returned, groups, plain = (
                [m for m in ready if (m["priority"], self._part_of(m)) == (priority, part)]
                for part in ("returned", "groups", "plain")
            )
            ahead = self.ahead.get((queue, priority), 0)
            found += [*returned, *groups[:ahead], *plain[:1], *groups[ahead:], *plain[1:]]
        return found

    @staticmethod
    def _part_of(message: dict[str, Any]) -> str:
        return "returned" if message["receipt"] else "groups" if message["group"] else "plain"

    def _count_beside(self, message: dict[str, Any], part: str) -> int:
        lane = [m for m in self._ready(message["queue"]) if m["priority"] == message["priority"]]
        return sum(self._part_of(m) == part for m in lane)

    def _put_plain_last(self, message: dict[str, Any]) -> None:
        self.ahead[message["queue"], message["priority"]] = self._count_beside(message, "groups")

    def _leave_line(self, message: dict[str, Any]) -> None:
        lane = message["queue"], message["priority"]
        if message["in_line"] and self._part_of(message) == "groups":
            self.ahead[lane] = max(0, self.ahead.get(lane, 0) - 1)
        message["in_line"] = False

    def _make_ready(self, message: dict[str, Any]) -> None:
        message.update(state="ready", in_line=False)
        self._note(message)
        if not message["group"]:
            self._line_up(message)

    def _give_back(
        self,
        now_ms: int,
        message: dict[str, Any],
        delay_ms: int = 0,
        unseen: bool = False,
        reason: str = "",
        is_answered: bool = True,
        is_late: bool = False,
    ) -> str:
        settings = self.settings[message["queue"]]
        if message["cancelled"]:
            self._drop(message)
            return "cancelled"
        message["has_started"] |= not unseen
        if self._is_expired(now_ms, message):
            if not unseen:
                self._note_failure(message, reason or "it was not acknowledged in time" * is_late)
            return self._expire(now_ms, message)
        if settings["retry_ms"] and not delay_ms and not unseen:
            pause_ms = settings["retry_ms"] * settings["retry_factor"] ** (message["deliveries"] - 1)
            delay_ms = min(pause_ms, max(settings["retry_ms"], settings["retry_ms_max"] or 3_600_000))
        if 0 < settings["max_deliveries"] <= message["deliveries"]:
            self._bury(now_ms, message, reason, is_late)
            return "dead"
        if not unseen:
            is_last = message["deliveries"] + 1 == settings["max_deliveries"]
            message["unanswered"] = 0 if is_answered else message["unanswered"] + 1 + is_last
        if reason:
            self._note_failure(message, reason)
        if delay_ms:
            message.update(state="delayed", due=now_ms + delay_ms)
            self._note(message)
        else:
            self._make_ready(message)
        return message["state"]

    def _current(self, command: Any) -> tuple[dict[str, Any], dict[str, Any] | None]:
        found = [m for m in self.messages if m["id"] == command.msg_id]
        message = found[0] if found else {"state": "gone", "receipt": 0}
        if message["state"] == "in_flight" and command.receipt in (None, str(message["receipt"])):
            return message, None
        stale = message["state"] == "in_flight" or (message["receipt"] and command.receipt is not None)
        return message, {"ok": False, "reason": "stale_receipt" if stale else "not_in_flight"}

    def _is_expired(self, now_ms: int, message: dict[str, Any]) -> bool:
        settings = self.settings[message["queue"]]
        if message["state"] != "dead" and message["expires"]:
            return message["expires"] <= now_ms
        if message["state"] == "dead":
            return 0 < (settings["dead_ttl_ms"] or 0) <= now_ms - message["since"]
        return 0 < settings["message_ttl_ms"] <= now_ms - message["arrived"]

    @staticmethod
    def _deadline(message: dict[str, Any]) -> int:
        if message["state"] == "in_flight":
            return message["due"]
        if message["state"] == "ready" or message["date"]:
            return message["expires"]
        if message["state"] == "delayed":
            return min(message["due"], message["expires"] or message["due"])
        return 0
