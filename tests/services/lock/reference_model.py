"""Reference model of the lock state machine. It has two lists and no indexes, and scans them for every operation.

A waiter (`place` or `wait` in the code) is one owner's item in a wait list. Several requests can share a waiter.
"""

from mufakat_server.services.lock.replicated import periods
from mufakat_server.services.lock.replicated.commands import (
    Acquire,
    AcquireMany,
    CancelWait,
    CancelWaits,
    DropWaiters,
    ForceRelease,
    Release,
    Renew,
)


class ReferenceLocks:
    """Produces the same results, events and state as `LockMachine`. Rejections contain only the reason.

    An entry sweeps at most `swept_max` expired holds and waiters. The rest have no effect, and the next command for
    their key removes them.
    """

    def __init__(self, swept_max: int = 1_000) -> None:
        self.swept_max = swept_max
        #: False in the log versions in which requests with different `slots` conflict.
        self.mixes_slots = True
        self.now_ms = 0
        self.last_token = 0
        #: Number of requests that resolved a cycle by overtaking other waiters.
        self.passes = 0
        #: Dicts of token, key, owner, exclusive, node, expires_ms, waiter, unheard; lowest token first.
        self.holds: list[dict] = []
        #: Waiters in order, as dicts of id, key, owner, ttl_ms and requests. A request is a dict of id, exclusive,
        #: deadline_ms, node and boot. A wait for several locks has one dict per lock, with the same id and
        #: requests.
        self.line: list[dict] = []
        #: Keys with a wait list to serve again, for example because a waiter for several locks has left.
        self.left: list[str] = []
        #: False in the log versions in which a key remembers only its last period.
        self.remembers_dates = True
        #: For each key, all periods that were done and their times, oldest first.
        self.done: dict[str, list[tuple[str, int]]] = {}
        #: Notifications to requests. `decided` has the final results of waiters.
        self.events: list[tuple[str, dict]] = []
        self.decided: list[tuple[str, dict]] = []

    def apply(self, now_ms: int, command, part: int = 0) -> dict:
        """Applies a command. `part` is its index within the log entry, and only the first command sweeps."""
        self.advance(now_ms, 0 if part else self.swept_max)
        match command:
            case Acquire():
                return self.acquire(command)
            case AcquireMany():
                return self.acquire_many(command)
            case Release(key=key, owner=owner, token=token, done=is_done):
                self.settle(key, owner)
                mine = [h for h in self.on(key) if h["owner"] == owner and token in (None, h["token"])]
                if mine and is_done:
                    return self.end_period(mine[0])
                return self.give_back(mine, {"ok": True})
            case Renew(key=key, owner=owner, ttl_ms=ttl_ms, token=token):
                self.settle(key, owner)
                for hold in self.on(key):
                    if hold["owner"] == owner and token in (None, hold["token"]):
                        return self.hear_of(hold, ttl_ms)
                return {"ok": False, "reason": "not_held"}
            case ForceRelease(key=key, owner=owner):
                self.settle(key)
                taken = [hold for hold in self.on(key) if owner in (None, hold["owner"])]
                return self.give_back(taken, {"ok": True})
            case CancelWait(key=key, owner=owner, waiter=waiter):
                return {"ok": True, "cancelled": self.cancel(key, owner, waiter)}
            case CancelWaits(waits=waits):
                return {"ok": True, "cancelled": sum(self.cancel(*wait) is not None for wait in waits)}
            case DropWaiters(node=node, boot_kept=kept):
                self.leave(
                    lambda wait, request: request["node"] == node and request["boot"] != kept,
                    {"ok": False, "reason": "cancelled"},
                )
                return {"ok": True, "more": False}
        raise AssertionError(command)

    def advance(self, now_ms: int, swept_max: int | None = None) -> None:
        swept_max = self.swept_max if swept_max is None else swept_max
        self.now_ms = now_ms
        self.events, self.decided = [], []
        late = []
        swept = 0
        while swept + len(self.events) < swept_max:
            waits = sorted((soonest(wait), wait["id"]) for wait in self.line if soonest(wait) <= now_ms)
            holds = sorted((hold["expires_ms"], hold["token"]) for hold in self.holds if self.has_ended(hold))
            if waits:
                gone = next(wait for wait in self.line if wait["id"] == waits[0][1])
                late.append(self.end_late(gone))
            elif holds:
                gone = next(hold for hold in self.holds if hold["token"] == holds[0][1])
                self.holds.remove(gone)
            else:
                break
            swept += 1
            late += self.move(gone["key"])
        for ended in sorted(late, key=lambda each: each[:2]):
            self.tell_late(ended)

    def has_ended(self, hold: dict) -> bool:
        return hold["expires_ms"] is not None and hold["expires_ms"] <= self.now_ms

    def is_late(self, wait: dict) -> bool:
        return soonest(wait) <= self.now_ms

    def live(self, wait: dict) -> list[dict]:
        """Returns the waiter's requests that have not timed out."""
        return [request for request in wait["requests"] if request["deadline_ms"] > self.now_ms]

    def end_late(self, wait: dict) -> tuple:
        """Removes timed-out requests. Returns (deadline, waiter id, requests, True if the waiter ended)."""
        when = soonest(wait)
        gone = [request for request in wait["requests"] if request not in self.live(wait)]
        wait["requests"][:] = self.live(wait)
        if not wait["requests"]:
            self.end_place(wait)
        return (when, wait["id"], gone, not wait["requests"])

    def end_place(self, wait: dict) -> None:
        places = [each for each in self.line if each["id"] == wait["id"]]
        self.line = [each for each in self.line if each["id"] != wait["id"]]
        self.left += [each["key"] for each in places] if len(places) > 1 else []

    def tell_late(self, ended: tuple) -> None:
        _, id, gone, is_over = ended
        answer = {"ok": False, "reason": "timeout"}
        self.events += [(request["id"], answer) for request in gone]
        self.decided += [(id, answer)] if is_over else []

    def on(self, key: str) -> list[dict]:
        """Returns the unexpired holds of a key."""
        return [hold for hold in self.holds if hold["key"] == key and not self.has_ended(hold)]

    def settle(self, key: str, owner: str | None = None) -> None:
        """Serves the wait list after removing expired holds that are first, use slots or belong to `owner`."""
        if any(map(self.has_ended, self.holds)) or any(map(self.is_late, self.line)):
            self.holds = [
                hold for hold in self.holds if not (hold["key"] == key and hold["slots"] and self.has_ended(hold))
            ]
            self.serve(key)
        self.holds = [
            hold for hold in self.holds if (hold["key"], hold["owner"]) != (key, owner) or not self.has_ended(hold)
        ]

    def settle_place(self, key: str, owner: str) -> None:
        """Removes the timed-out requests of the owner's waiter."""
        for wait in [wait for wait in self.line if (wait["key"], wait["owner"]) == (key, owner)]:
            if self.is_late(wait):
                ended = self.end_late(wait)
                self.serve(key)
                self.tell_late(ended)

    def acquire(self, command: Acquire) -> dict:
        self.settle(command.key, command.owner)
        own = [hold for hold in self.on(command.key) if hold["owner"] == command.owner]
        slots, take = command.slots, command.take
        is_for_other = any(
            command.period not in ("", hold["period"])
            or not (hold["exclusive"] or (self.keeps_limit(hold, slots) and take <= hold["take"]))
            for hold in own
        )
        for hold in own:
            if (hold["exclusive"] or not command.exclusive) and not is_for_other:
                return self.grant_again([hold], command, granted)
        if command.period in self.done_periods(command.key):
            return {"ok": False, "reason": "done"}
        ahead = [wait for wait in self.line if wait["key"] == command.key]
        place = self.new_place(command) | {"key": command.key, "period": command.period, "slots": slots, "take": take}
        asked = {**place, "exclusive": command.exclusive}
        if not own and not ahead and self.fits(asked):
            return self.tell_at_once(command, granted(self.grant(asked)))
        if not command.wait_ms:
            return {"ok": False, "reason": "locked"}
        self.settle_place(command.key, command.owner)
        if is_for_other:
            return {"ok": False, "reason": "deadlock"}
        for wait in [wait for wait in self.line if wait["key"] == command.key]:
            different = (wait["period"], wait["take"]) != (command.period, take) or wait["many"]
            if wait["owner"] == command.owner and (different or not self.keeps_limit(wait, slots)):
                return {"ok": False, "reason": "deadlock"}
            if wait["owner"] == command.owner and (wants_exclusive(wait) or not command.exclusive):
                return self.join(wait, place)
        return self.stand([place])

    def keeps_limit(self, own: dict, slots: int) -> bool:
        """Returns True if the owner's hold or waiter also serves a request with this value of `slots`."""
        return self.kind(own) == self.kind({"slots": slots}) and own["slots"] <= slots

    def kind(self, place: dict) -> int:
        """Returns a value that is equal for the requests that can share a lock, unless one of them is exclusive."""
        return bool(place["slots"]) if self.mixes_slots else place["slots"]

    def begin_mixing_slots(self) -> None:
        self.advance(self.now_ms)
        self.mixes_slots = True
        for key in sorted({wait["key"] for wait in self.line}):
            self.serve(key)

    def acquire_many(self, command: AcquireMany) -> dict:
        owner = command.owner
        for key, _ in command.locks:
            self.settle(key, owner)
        own = [hold for key, _ in command.locks for hold in self.on(key) if hold["owner"] == owner]
        if len(own) == len(command.locks) and all(
            hold["exclusive"] or not (exclusive or hold["slots"])
            for hold, (_, exclusive) in zip(own, command.locks, strict=True)
        ):
            return self.grant_again(own, command, granted_all)
        common = self.new_place(command) | {"many": command.locks}
        places = [{**common, "key": key, "exclusive": exclusive} for key, exclusive in command.locks]
        lined = {wait["key"] for wait in self.line}
        if not own and all(place["key"] not in lined and self.fits(place) for place in places):
            return self.tell_at_once(command, granted_all(*map(self.grant, places)))
        if not command.wait_ms:
            return {"ok": False, "reason": "locked"}
        for place in places:
            self.settle_place(place["key"], owner)
            for wait in [wait for wait in self.line if (wait["key"], wait["owner"]) == (place["key"], owner)]:
                if set(wait["many"]) != set(command.locks):
                    return {"ok": False, "reason": "deadlock"}
                return self.join(wait, place)
            if any(hold["key"] == place["key"] for hold in own):
                return {"ok": False, "reason": "deadlock"}
        return self.stand(places)

    def new_place(self, command: Acquire | AcquireMany) -> dict:
        """Returns a waiter for the command, without a key."""
        request = {"id": command.waiter, "exclusive": command.exclusive, "node": command.node, "boot": command.boot}
        request["deadline_ms"] = self.now_ms + command.wait_ms
        place = {"id": command.waiter, "owner": command.owner, "ttl_ms": command.ttl_ms, "requests": [request]}
        return place | {"period": "", "slots": 0, "take": 1, "many": ()}

    def tell_at_once(self, command: Acquire | AcquireMany, answer: dict) -> dict:
        self.events += [(command.waiter, answer)] if command.waiter else []
        return answer

    def join(self, wait: dict, new: dict) -> dict:
        """Adds the request of `new` to a waiter of the same owner."""
        wait["requests"] += new["requests"]
        for each in self.line:
            if each["id"] == wait["id"] and new["ttl_ms"] is not None:
                each["ttl_ms"] = new["ttl_ms"]
        return {"waiting": True, "waiter": wait["id"]}

    def stand(self, places: list[dict]) -> dict:
        """Adds a request to its wait lists, at the end or ahead of other waiters if that resolves a cycle."""
        if places[0]["owner"] not in self.stuck(places):
            self.line += places
            return {"waiting": True}
        id, key, owner = places[0]["id"], places[0]["key"], places[0]["owner"]
        holders = self.holders_in_the_way(places)
        ranks = self.ranks(places, holders)
        if owner not in ranks or any((wait["key"], wait["owner"]) == (key, owner) for wait in self.line):
            return {"ok": False, "reason": "deadlock"}
        self.passes += 1
        moved = self.dependants(owner)
        self.line += places
        self.line.sort(key=lambda wait: ranks.get(wait["owner"], len(ranks)) if wait["owner"] in moved else -1)
        self.left += [wait["key"] for wait in self.line if wait["owner"] in moved & holders]
        self.serve(key)
        assert not self.stuck([]), "the new order leaves no cycle"
        return dict(self.decided).get(id, {"waiting": True})

    def holders_in_the_way(self, places: list[dict]) -> set[str]:
        """Returns the requester and the waiting holders that block it, directly or through other holders."""
        found, waiting = {places[0]["owner"]}, {wait["owner"] for wait in self.line}
        for _ in waiting:
            for wait in self.line + places:
                if wait["owner"] in found and self.live(wait) and not self.fits(wait):
                    found |= {hold["owner"] for hold in self.on(wait["key"])} & waiting
        return found

    def ranks(self, places: list[dict], owners: set[str]) -> dict[str, int]:
        """Returns the round in which each owner can continue if only holders block, up to the requester's round."""
        ranks: dict[str, int] = {}
        for rank in range(len(owners)):
            left = owners - set(ranks)
            free = left - {
                wait["owner"]
                for wait in self.line + places
                if self.live(wait) and not self.fits(wait, [h for h in self.on(wait["key"]) if h["owner"] in left])
            }
            if places[0]["owner"] in free:
                return {**ranks, places[0]["owner"]: rank}
            ranks |= dict.fromkeys(free, rank)
        return ranks

    def dependants(self, owner: str) -> set[str]:
        """Returns the owner and all owners that wait for it, directly or indirectly."""
        found = {owner}
        for _ in self.line:
            for position, wait in enumerate(self.line):
                ahead = [each for each in self.line[:position] if each["key"] == wait["key"]]
                holds = [hold for hold in self.holds if hold["key"] == wait["key"] and hold["owner"] in found]
                is_blocked = any(wants_exclusive(each) or each["slots"] for each in (wait, *holds))
                if (holds and is_blocked) or any(each["owner"] in found for each in ahead):
                    found.add(wait["owner"])
        return found

    def grant_again(self, holds: list[dict], command: Acquire | AcquireMany, answer_of) -> dict:
        """Answers a request for locks that its owner holds already."""
        shared = {"waiter": holds[0]["waiter"]} if command.waiter and holds[0]["unheard"] else {}
        for hold in holds:
            if command.waiter and hold["unheard"]:
                if command.ttl_ms is not None:
                    hold["expires_ms"] = self.now_ms + command.ttl_ms
                hold["unheard"].append(command.waiter)
            else:
                self.hear_of(hold, command.ttl_ms)
        return answer_of(*holds) | shared

    def grant(self, place: dict) -> dict:
        """Turns a waiter into a hold and returns the hold."""
        self.last_token += 1
        hold = {
            **{name: place[name] for name in ("key", "owner", "period", "slots", "take")},
            "token": self.last_token,
            "exclusive": wants_exclusive(place),
            "node": place["requests"][-1]["node"],
            "expires_ms": None if place["ttl_ms"] is None else self.now_ms + place["ttl_ms"],
            "waiter": place["id"],
            "unheard": [request["id"] for request in place["requests"] if request["id"]],
        }
        self.holds.append(hold)
        return hold

    def hear_of(self, hold: dict, ttl_ms: int | None) -> dict:
        if ttl_ms is not None:
            hold["expires_ms"] = self.now_ms + ttl_ms
        hold["waiter"], hold["unheard"] = "", []
        return granted(hold)

    def give_back(self, holds: list[dict], answer: dict) -> dict:
        if not holds:
            return {"ok": False, "reason": "not_held"}
        self.holds = [hold for hold in self.holds if hold not in holds]
        self.serve(holds[0]["key"])
        return answer

    def done_periods(self, key: str) -> list[str]:
        """Returns the remembered periods, newest first. In these tests, a date begins with a digit."""
        recent = [period for period, since_ms in self.done.get(key, ()) if self.now_ms - since_ms < periods.KEPT_MS]
        distinct = [*dict.fromkeys(reversed(recent))]
        dates = [period for period in distinct if period[0].isdigit()]
        others = [period for period in distinct if period not in dates]
        return [period for period in distinct if period in dates[:4] + others[:1]]

    def done_period(self, key: str) -> str:
        return next(iter(self.done_periods(key)), "")

    def end_period(self, hold: dict) -> dict:
        key, period = hold["key"], hold["period"]
        if not period:
            return {"ok": False, "reason": "bad_request"}
        earlier = self.done.get(key, []) if self.remembers_dates else []
        self.done[key] = [*earlier, (period, self.now_ms)]
        self.holds.remove(hold)
        for wait in [wait for wait in self.line if (wait["key"], wait["period"]) == (key, period)]:
            self.end_place(wait)
            self.events += [(request["id"], {"ok": False, "reason": "done"}) for request in wait["requests"]]
            self.decided.append((wait["id"], {"ok": False, "reason": "done"}))
        self.serve(key)
        return {"ok": True}

    def leave(self, is_gone, answer: dict) -> None:
        """Removes the requests that match `is_gone`, serves the affected keys and then notifies the requests."""
        told = []
        for wait in list(self.line):
            gone = [request for request in wait["requests"] if is_gone(wait, request)]
            wait["requests"][:] = [request for request in wait["requests"] if request not in gone]
            if gone:
                told.append((wait["key"], wait["id"], gone, not wait["requests"]))
            if gone and not wait["requests"]:
                self.end_place(wait)
        for key in dict.fromkeys(key for key, *_ in told):
            self.serve(key)
        for _, id, gone, is_over in told:
            self.events += [(request["id"], answer) for request in gone]
            self.decided += [(id, answer)] if is_over else []

    def cancel(self, key: str, owner: str, waiter: str) -> str | None:
        self.settle(key)
        self.settle_place(key, owner)
        waits = [wait for wait in self.line if (wait["key"], wait["owner"]) == (key, owner)]
        if any(request["id"] == waiter for wait in waits for request in wait["requests"]):
            self.leave(
                lambda wait, request: wait["id"] == waits[0]["id"] and request["id"] == waiter,
                {"ok": False, "reason": "cancelled"},
            )
            return None if waits[0]["requests"] else "waiting"
        self.settle(key, owner)
        grants = [hold["waiter"] for hold in self.on(key) if hold["owner"] == owner and waiter in hold["unheard"]]
        holds = [hold for hold in self.holds if hold["waiter"] in grants and waiter in hold["unheard"]]
        for hold in holds:
            hold["unheard"].remove(waiter)
        ended = [hold for hold in holds if not hold["unheard"]]
        if not ended:
            return None
        self.left += [hold["key"] for hold in ended[1:]]
        self.give_back(ended, {})
        self.decided.append((grants[0], {"ok": False, "reason": "cancelled"}))
        return "granted"

    def serve(self, key: str) -> None:
        for ended in self.move(key):
            self.tell_late(ended)

    def move(self, key: str) -> list[tuple]:
        """Serves the key's wait list and then all wait lists that this unblocks. Returns the timed-out requests."""
        late = self.move_one(key)
        while self.left:
            late += self.move_one(self.left.pop())
        return late

    def move_one(self, key: str) -> list[tuple]:
        late = []
        while (first := next((hold for hold in self.holds if hold["key"] == key), None)) and self.has_ended(first):
            self.holds.remove(first)
        while True:
            line = [wait for wait in self.line if wait["key"] == key]
            if line and self.is_late(line[0]):
                late.append(self.end_late(line[0]))
                continue
            if not line or not self.fits(line[0]):
                return late
            head = line[0]
            places = [wait for wait in self.line if wait["id"] == head["id"]]
            firsts = [next(wait for wait in self.line if wait["key"] == place["key"]) for place in places]
            if firsts != places or not all(map(self.fits, places)):
                return late
            self.end_place(head)
            holds = [self.grant(place) for place in places]
            answer = granted_all(*holds) if head["many"] else granted(*holds)
            self.events += [(request["id"], answer) for request in head["requests"]]
            self.decided.append((head["id"], answer))

    def conflicts(self, wait: dict, others: list[dict]) -> bool:
        """Returns True if `wait` cannot share the lock with one of `others`, even if slots are free."""
        return any(
            self.wants_exclusive(wait) or self.wants_exclusive(other) or self.kind(wait) != self.kind(other)
            for other in others
        )

    def fits(self, wait: dict, holds: list[dict] | None = None) -> bool:
        """Returns True if `wait` is compatible with `holds`, which default to the key's holds.

        Expired holds at the front are already removed. Later expired holds keep their slots until they are swept.
        """
        if holds is None:
            holds = [hold for hold in self.holds if hold["key"] == wait["key"]]
        taken = sum(hold["take"] for hold in holds)
        has_room = all(taken + wait["take"] <= each["slots"] for each in (wait, *holds))
        return not self.conflicts(wait, holds) and (not wait["slots"] or has_room)

    def wants_exclusive(self, place: dict) -> bool:
        """Returns True if the mode is exclusive, ignoring requests that have timed out."""
        return wants_exclusive({**place, "requests": self.live(place)} if "requests" in place else place)

    def stuck(self, places: list[dict]) -> set[str]:
        """Returns the owners that would wait forever after `places` are appended, even if all others release."""
        line = [each for each in self.line if self.live(each)] + places
        left = {each["owner"] for each in line}
        while True:
            stays = {each["owner"] for place, each in enumerate(line) if self.is_held_up(each, line[:place], left)}
            if stays == left:
                return left
            left = stays

    def is_held_up(self, wait: dict, before: list[dict], left: set[str]) -> bool:
        ahead = [each for each in before if each["key"] == wait["key"] and each["owner"] in left]
        holds = [hold for hold in self.on(wait["key"]) if hold["owner"] in left]
        bars = ahead if wait["slots"] else [each for each in ahead if each["many"]]
        return bool(bars) or self.conflicts(wait, ahead) or not self.fits(wait, holds)


def wants_exclusive(place: dict) -> bool:
    """Returns True if a hold is exclusive, or if any request of a waiter is exclusive."""
    return place["exclusive"] if "exclusive" in place else any(each["exclusive"] for each in place["requests"])


def soonest(wait: dict) -> int:
    return min(request["deadline_ms"] for request in wait["requests"])


def granted_all(*holds: dict) -> dict:
    return {"ok": True, "locks": [{"key": hold["key"], **granted(hold)} for hold in holds]}


def granted(hold: dict) -> dict:
    return {
        "ok": True,
        "token": hold["token"],
        "mode": "exclusive" if hold["exclusive"] else "shared",
        "expires_ms": hold["expires_ms"],
    }
