"""Judges deliveries against the delivery limits, from the commands, their results and the states of the messages.

The model keeps every delivery time, and has no timer and no active message. It uses exact fractions.
"""

from collections import defaultdict
from fractions import Fraction
from functools import cache
from math import floor

from mufakat_server.services.base.replicated.versions import UNORDERED_GROUPS_SINCE
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.messages import DELAYED, IN_FLIGHT, READY

PLAIN = {"concurrency": 0, "per_second": 0, "burst": 0, "paused": False}
PLAIN |= {"group_concurrency": 1, "group_per_second": 0, "group_burst": 0}


@cache
def per_ms(per_second):
    return Fraction(per_second) / 1000


def is_too_fast(times, now_ms, rate, burst):
    """Returns True if one more delivery would exceed `burst + rate * duration` since any of the earlier `times`."""
    # Multiplied by the denominator, the comparison needs only integers. Fractions would take most of a test's time.
    numerator, denominator = rate.as_integer_ratio()
    room, earlier = floor(burst * denominator), enumerate(reversed(times), 2)
    return any(count * denominator > room + numerator * (now_ms - ms) for count, ms in earlier)


class LimitsModel:
    """A *scope* is `(queue, group)`. The group "" is the queue itself."""

    def __init__(self, scopes):
        #: The scopes to judge. The messages of other queues are ignored.
        self.scopes = scopes
        self.scopes_by_id = {}
        self.settings = defaultdict(lambda: dict(PLAIN))
        self.exceptions = defaultdict(dict)
        self.held_until_ms = defaultdict(int)
        #: The times of the deliveries, since the scope's rate or burst last changed.
        self.times = defaultdict(list)
        #: The time from which the deliveries under an earlier rate or burst have no effect.
        self.settled_ms = defaultdict(int)

    def limit(self, scope):
        """Returns the concurrency, the rate per millisecond, the burst, and whether the scope is paused."""
        settings, own = self.settings[scope[0]], self.exceptions[scope]
        if scope[1]:
            burst = own.get("burst") or (0 if "per_second" in own else settings["group_burst"])
            settings = {name: settings.get(f"group_{name}", False) for name in PLAIN} | own | {"burst": burst}
        rate = per_ms(settings["per_second"])
        return (
            settings["concurrency"],
            rate,
            settings["burst"] or (max(1, 100 * rate) if rate else 1),
            settings["paused"],
        )

    def judge(self, command, result, store):
        """Call this after each command. Returns a violation, or None."""
        if result.get("ok") is False or "waiting" in result:
            return None
        if isinstance(command, commands.Enqueue | commands.EnqueueBatch):
            ids = result.get("msg_ids") or [result["msg_id"]]
            new = zip(map(int, ids), commands.messages_of(command), strict=True)
            self.scopes_by_id |= {id: (each.queue, each.group) for id, each in new if (each.queue, "") in self.scopes}
        elif isinstance(command, commands.Take):
            return self._judge_deliveries(command, result.get("messages", [result]), store)
        elif isinstance(command, commands.Nack | commands.Reject) and command.hold:
            if command.msg_id not in self.scopes_by_id:
                return None
            queue, group = self.scopes_by_id[command.msg_id]
            scope = queue, group if command.hold == "group" else ""
            self.held_until_ms[scope] = max(self.held_until_ms[scope], store.time_ms + command.delay_ms)
        elif isinstance(command, commands.Configure | commands.ConfigureGroup | commands.Delete):
            self._change(command, store.time_ms)
        return None

    def _judge_deliveries(self, command, deliveries, store):
        own = [self.scopes_by_id[id] for each in deliveries if (id := int(each["msg_id"])) in self.scopes_by_id]
        scopes = [scope for queue, group in own for scope in dict.fromkeys([(queue, ""), (queue, group)])]
        counts = self.in_progress(store) if scopes else {}
        for scope in () if isinstance(command, commands.Pop) else scopes:
            counts[scope] -= 1
        for scope in scopes:
            if obstacle := self.obstacle(scope, store.time_ms, counts[scope]):
                return f"{command} exceeds the {obstacle} of {scope}"
            self._deliver(scope, store.time_ms)
            # A batch of a message group with a concurrency of 1 counts as one message.
            counts[scope] += not (scope[1] and getattr(command, "several", False) and self.limit(scope)[0] == 1)
        return None

    def _change(self, command, now_ms):
        scopes = self.scopes
        before = {scope: self.limit(scope)[1:3] for scope in scopes}
        if isinstance(command, commands.Configure | commands.ConfigureGroup):
            scope = command.queue, getattr(command, "group", "")
            fields = self.exceptions[scope] if scope[1] else self.settings[command.queue]
            fields |= {name: value for name in PLAIN if (value := getattr(command, name, None)) is not None}
            if getattr(command, "reset", False):
                fields.clear()
            if command.paused is False or getattr(command, "reset", False):
                self.held_until_ms[scope] = 0
        elif isinstance(command, commands.Delete):
            self.settings.pop(command.queue, None)
            for scope in (each for each in scopes if each[0] == command.queue):
                self.exceptions[scope], self.held_until_ms[scope], self.times[scope] = {}, 0, []
        for scope in scopes:
            _, rate, burst, _ = self.limit(scope)
            if (rate, burst) != before[scope]:
                self.times[scope], self.settled_ms[scope] = [], now_ms + (burst / rate if rate else 0)

    def obstacle(self, scope, now_ms, in_progress):
        """Returns the limit that forbids another delivery, or None."""
        concurrency, rate, burst, paused = self.limit(scope)
        if paused:
            return "paused"
        if self.held_until_ms[scope] > now_ms:
            return "hold"
        if 0 < concurrency <= in_progress:
            return "concurrency"
        return "rate" if rate and is_too_fast(self.times[scope], now_ms, rate, burst) else None

    def _deliver(self, scope, now_ms):
        self.times[scope].append(now_ms)
        if now_ms < self.settled_ms[scope]:
            _, rate, burst, _ = self.limit(scope)
            self.settled_ms[scope] = now_ms + burst / rate

    def obstacles(self, store, now_ms):
        """Returns the limits that close any scope now."""
        counts = self.in_progress(store)
        found = ((scope[1], self.obstacle(scope, now_ms, counts[scope])) for scope in self.scopes)
        return sorted({"group " * bool(group) + obstacle for group, obstacle in found if obstacle})

    def allowed(self, store, now_ms):
        """Returns the queues that certainly have a ready message which no limit holds back."""
        counts = self.in_progress(store)
        settled = [scope for scope in self.scopes if now_ms >= self.settled_ms[scope]]
        is_open = {scope for scope in settled if not self.obstacle(scope, now_ms, counts[scope])}
        ready = {(each.queue, each.group) for _, each in store.messages.items() if each.state == READY}
        return sorted({queue for queue, _ in ready & is_open if (queue, "") in is_open})

    def in_progress(self, store):
        """Returns the number of messages that count towards the concurrency of each scope."""
        counts = defaultdict(int)
        for _, message in store.messages.items():
            counts[message.queue, ""] += message.state == IN_FLIGHT
            if message.group:
                scope, is_retried = (message.queue, message.group), message.state == DELAYED and message.receipt > 0
                takes_place = is_retried and (store.version < UNORDERED_GROUPS_SINCE or self.limit(scope)[0] == 1)
                counts[scope] += message.state == IN_FLIGHT or takes_place
        return counts
