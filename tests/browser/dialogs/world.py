"""The cluster behind the generated dialog test: its data, what other clients do to it, and its real state."""

import socket
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

from tests.cluster.tools import NODES, Cluster, ask, wait_until
from tests.redis_clients.work import redis_ports

#: No name is part of another one, or of the page's own words. The queue with the most data is first in the list.
BOOKINGS, PAUSED, LETTERS = "bookings", "sleeping", "graveyard"
SOURCES = ("mails", "invoices")
MESSAGE_GROUPS = ("acme", "globex")
LOCK, KEY, TAG, SCHEDULE = "printer", "price", "catalogue", "hourly"
#: The word with which a dialog names all messages of a state.
STATE_WORDS = {"ready": "ready", "delayed": "delayed", "in_flight": "in flight", "dead": "dead letter"}
HOUR = 3600


@dataclass(frozen=True, slots=True)
class Fact:
    """One thing in the cluster, with its value. A change removes a fact, adds one, or both."""

    kind: str
    #: A dialog that affects the fact must contain all of these.
    names: tuple[str, ...]
    value: str = ""
    #: If there are any, the dialog must also contain one of these.
    one_of: tuple[str, ...] = ()
    #: The message group and the source of a message, or the tags of a key.
    labels: tuple[str, ...] = ()


class World:
    def __init__(self, cluster: Cluster, stack: ExitStack) -> None:
        self._cluster = cluster
        self._stack = stack
        self._port = cluster.port("node1")

    def ask(self, path: str, **body: Any) -> Any:
        status, answer = ask(self._port, path, body or None)
        assert status == 200, (path, answer)
        return answer

    def reset(self, view: str) -> None:
        """Restores the data that a view shows."""
        resets = {"locks": self._reset_locks, "queues": self._reset_queues, "cache": self._reset_cache}
        resets.get(view, self._reset_nodes)()

    def disturb(self, view: str) -> None:
        """Acts as other clients: replaces some of what a view shows, and adds more of each kind."""
        changes = {"locks": self._disturb_locks, "queues": self._disturb_queues, "cache": self._disturb_cache}
        changes.get(view, self._disturb_nodes)()

    def facts(self) -> set[Fact]:
        return {*self._node_facts(), *self._lock_facts(), *self._queue_facts(), *self._cache_facts()}

    # Locks

    def _reset_locks(self) -> None:
        self.ask("/lock/force_release", key=LOCK)
        for owner in ("alice", "bob"):
            self.ask("/lock/acquire", key=LOCK, client_id=owner, mode="S")

    def _disturb_locks(self) -> None:
        self.ask("/lock/release", key=LOCK, client_id="bob")
        for owner in ("bob", "carol"):
            self.ask("/lock/acquire", key=LOCK, client_id=owner, mode="S")

    def _lock_facts(self) -> list[Fact]:
        locks = [self.ask(f"/lock/status?key={each['key']}") for each in self.ask("/lock/list")["locks"]]
        return [
            Fact("hold", (lock["key"], each["owner"]), str(each["token"]))
            for lock in locks
            for each in lock["holders"]
        ]

    # Queues

    def _reset_queues(self) -> None:
        for queue in (BOOKINGS, PAUSED, *SOURCES, LETTERS):
            self.ask("/queue/delete", queue=queue, force=True)
        self.ask("/queue/config", queue=PAUSED, paused=True)
        self.ask("/queue/config", queue=BOOKINGS, group_concurrency=0)
        for source in SOURCES:
            self.ask("/queue/config", queue=source, dead_letter_queue=LETTERS)
        self._add_messages()
        self.ask("/queue/config", queue=BOOKINGS, group=MESSAGE_GROUPS[0], concurrency=50)
        self.ask("/queue/config", queue=BOOKINGS, group=MESSAGE_GROUPS[1], paused=True)
        self.ask("/queue/schedule", name=SCHEDULE, queue=BOOKINGS, payload=1, every=1000 * HOUR)

    def _add_messages(self) -> None:
        """Adds messages in each state, of each message group, and from each source."""
        for queue, count in ((BOOKINGS, 3), *((source, 1) for source in SOURCES)):
            self.ask("/queue/enq_batch", queue=queue, messages=[{"payload": 1, "priority": 9}] * count)
            for _ in range(count):
                message = self.ask("/queue/deq", queue=queue)
                self.ask("/queue/reject", msg_id=message["msg_id"], receipt=message["receipt"])
        waiting = [{"payload": 1, "group": group, "delay": delay} for group in MESSAGE_GROUPS for delay in (0, HOUR)]
        self.ask("/queue/enq_batch", queue=BOOKINGS, messages=[{"payload": 1, "priority": 9}, *waiting])
        self.ask("/queue/deq", queue=BOOKINGS, visibility=HOUR)

    def _disturb_queues(self) -> None:
        dead = self.ask(f"/queue/peek?queue={BOOKINGS}&state=dead")["messages"]
        self._add_messages()
        self.ask("/queue/redrive", queue=BOOKINGS, msg_ids=[dead[0]["msg_id"]])
        self.ask("/queue/config", queue=BOOKINGS, dedup_window=77)
        self.ask("/queue/push", queue=PAUSED, payload=1)
        self.ask("/queue/schedule", name=SCHEDULE, queue=BOOKINGS, payload=2, every=2000 * HOUR)

    def _queue_facts(self) -> list[Fact]:
        wait_until(
            lambda: all(each["state"] != "running" for each in self.ask(f"/queue/moves?queue={LETTERS}")["moves"])
        )
        facts = [
            Fact("schedule", (each["name"],), str(each["every"]))
            for each in self.ask("/queue/schedules")["schedules"]
        ]
        for stats in self.ask("/queue/list")["queues"]:
            queue = stats["queue"]
            # Unless it is set, `max_bytes` follows the free disk space.
            settings = {name: value for name, value in stats["settings"].items() if name != "max_bytes"}
            facts += [Fact("setting", (queue,), f"{name}={value}") for name, value in settings.items()]
            if stats.get("exceptions"):
                exceptions = self.ask(f"/queue/exceptions?queue={queue}")["exceptions"]
                facts += [
                    Fact("exception", (queue,), str(each), (each["group"], "delete queue")) for each in exceptions
                ]
            for state in filter(stats.get, STATE_WORDS):
                for each in self.ask(f"/queue/peek?queue={queue}&state={state}&limit=100")["messages"]:
                    one_of = (each["msg_id"], STATE_WORDS[state], "delete queue")
                    labels = (each.get("group") or "", each.get("source") or "")
                    facts.append(Fact("message", (queue,), f"{each['msg_id']} {state}", one_of, labels))
        return facts

    # The cache

    def _reset_cache(self) -> None:
        self.ask("/cache/put", key=KEY, val=1, tags=[TAG])
        self.ask("/cache/put", key="witness", val=1)

    def _disturb_cache(self) -> None:
        self.ask("/cache/put", key=KEY, val="theirs", tags=[TAG])

    def _cache_facts(self) -> list[Fact]:
        lines = [self.ask(f"/cache/line?key={each['key']}") for each in self.ask("/cache/lines")["lines"]]
        return [Fact("key", (each["key"],), str(each["version"]), labels=tuple(each["tags"])) for each in lines]

    # The nodes

    def _reset_nodes(self) -> None:
        for port in self._cluster.ports():
            ask(port, "/admin/heal", {})
        # The buttons that heal need a fault. This one is too small to have an effect.
        ask(self._cluster.port("node3"), "/admin/partition", {"seconds": 600, "delay_ms": 1})
        self._connect()

    def _disturb_nodes(self) -> None:
        self._connect()

    def _connect(self) -> None:
        address = ("127.0.0.1", redis_ports(self._cluster)["node1"])
        client = self._stack.enter_context(socket.create_connection(address, timeout=10))
        client.sendall(b"PING\r\n")
        assert client.recv(100) == b"+PONG\r\n"

    def _node_facts(self) -> list[Fact]:
        """Also ends each real partition, because the other facts need a working cluster."""
        facts = []
        for node in NODES:
            if partition := ask(self._cluster.port(node), "/status")[1]["partition"]:
                facts.append(Fact("partition", (node,), f"{partition['active']} {partition['delay_ms']}"))
                if partition["active"]:
                    ask(self._cluster.port(node), "/admin/heal", {})
        for group, limits in self.ask("/admin/limits")["groups"].items():
            facts += [Fact("limit", (group, name), str(each["value"])) for name, each in limits.items()]
        for group, status in self.ask("/status")["groups"].items():
            facts += [Fact("member", (group, node)) for node in (*status["voters"], *status["learners"])]
        connections = self.ask("/admin/connections?contains=redis")["connections"]
        facts += [Fact("connection", (each["address"],)) for each in connections]
        return [*facts, Fact("policy", ("eviction policy",), self.ask("/cache/eviction")["policy"])]


def violations(text: str, *, shown: set[Fact], before: set[Fact], after: set[Fact]) -> list[str]:
    """Judges an action by its effect. `text` is its dialog, and `shown` is the state in which the dialog opened."""
    text = text.lower()
    removed, added = before - after, after - before
    found = []
    for fact in removed:
        if fact.kind == "key" and any(tag in text for tag in fact.labels):
            continue
        if fact not in shown:
            found.append(f"affected what did not exist when it opened: {fact}")
        elif not _is_named(fact, text):
            found.append(f"affected what it did not name: {fact}")
    # A message that is sent back appears in another state or queue, which the dialog need not name.
    messages = {fact for fact in added if fact.kind == "message"}
    if len(messages) > max(1, sum(fact.kind == "message" for fact in removed)):
        found.append(f"added too many messages: {messages}")
    return found + [f"added what it did not name: {fact}" for fact in added - messages if not _is_named(fact, text)]


def _is_named(fact: Fact, text: str) -> bool:
    if fact.kind == "message":
        for label, known in zip(fact.labels, (MESSAGE_GROUPS, SOURCES), strict=True):
            named = [each for each in known if each in text and each not in fact.names]
            if named and label not in named:
                return False
    return all(name.lower() in text for name in fact.names) and (
        not fact.one_of or any(each in text for each in fact.one_of)
    )
