"""Records the on-disk data of a release. Fills three real nodes through the API, reads them, and kills them.

    python -m tests.released.data.store RELEASE CHECKOUT

The checkout does not need to be installed. The command writes one archive for each of `VARIANTS`. An archive contains
the data directories `n1` to `n3`, a backup of each group, and the release's API responses in the file `STATE`. Extend
`Filling` with the features of each new release. Never regenerate a file that is in the repository.
"""

import asyncio
import contextlib
import io
import json
import os
import re
import socket
import sys
import tarfile
import tempfile
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from bench.node import Node, wait_all_ready
from tests.cluster.tools import start_node
from tests.released.checkout import command_of
from tests.released.data.logs.cache_version_9 import key_tag
from tests.released.data.redis_data import READS, VERSION_9_WRITES, WRITES, replies
from tests.services.protocols.redis.tools import RedisClient

NODES = ("n1", "n2", "n3")
GROUPS = ("lock", "queue", "cache")
#: The snapshot interval of each variant, in entries. The variant `log` never takes a snapshot.
VARIANTS = {"log": "1000000", "snapshot": "10"}
STATE = "state.json"
PORT = int(os.environ.get("PORT", "14501"))
REDIS_PORT = PORT + 10
HOUR = 3600
#: A rate of about one delivery a day.
SLOW = 0.000_01
#: The stored list of queues.
TURNS = ("turn:a", "turn:b")

Answer = dict[str, Any]


def ask(node: str, path: str, body: Answer | None = None, idempotency_key: str = "", **query: Any) -> tuple[int, Any]:
    """Sends one request to a node, and returns the status and the response."""
    url = f"http://127.0.0.1:{PORT + NODES.index(node)}{path}"
    url += "?" + urllib.parse.urlencode(query) if query else ""
    headers = {"Content-Type": "application/json"}
    if idempotency_key:
        headers["Idempotency-Key"] = idempotency_key
    request = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), headers)
    try:
        with urllib.request.urlopen(request, timeout=HOUR) as response:
            data, status = response.read(), response.status
    except urllib.error.HTTPError as error:
        data, status = error.read(), error.code
    return status, json.loads(data) if data[:1] == b"{" else data


async def ask_redis(commands: list[str]) -> list[Any]:
    return await replies(await RedisClient.connect(REDIS_PORT), commands)


@contextlib.contextmanager
def running_nodes(checkout: Path, folder: Path, snapshot_entries: str) -> Iterator[None]:
    """Runs three nodes of the release in `checkout`. Kills all at once, so that no node shuts down gracefully."""
    cluster = ",".join(f"{node}=127.0.0.1:{PORT + number}" for number, node in enumerate(NODES))
    nodes: list[Node] = []
    try:
        for number, id in enumerate(NODES):
            node = start_node(
                PORT + number,
                command=command_of(checkout.resolve()),
                log_level="error",
                cluster=cluster,
                cluster_secret="0123456789abcdef0",
                node_id=id,
                data_dir=folder / id,
                snapshot_entries=snapshot_entries,
                # The reads before the kill make a node a sharer, which log version 15 added.
                cache_sharing_reads_min=1,
                redis_port=REDIS_PORT + number,
                listen_host="127.0.0.1",
            )
            nodes.append(node)
        wait_all_ready(nodes)
        yield
    finally:
        for node in nodes:
            node.process.kill()
        for node in nodes:
            node.process.wait()


class Filling:
    """Sends the client requests that fill the cluster with data."""

    def __init__(self) -> None:
        self._asked = 0
        #: `[path, body, key, response]` of each request with an idempotency key. Tests repeat these requests.
        self.keyed: list[list[Any]] = []
        #: A mark from between the two failures in the queue `marked`.
        self.mark = ""

    def post(self, path: str, body: Answer, *, keyed: bool = False) -> Any:
        """Sends a request to the next node in round-robin order."""
        self._asked += 1
        key = f"key-{self._asked}" if keyed else ""
        status, answer = ask(NODES[self._asked % len(NODES)], path, body, key)
        assert status in (200, 409, 429), (path, body, status, answer)
        if keyed:
            self.keyed.append([path, body, key, answer])
        return answer

    def locks(self) -> None:
        self.post("/lock/acquire", {"key": "held", "client_id": "a", "ttl": 24 * HOUR}, keyed=True)
        self.post("/lock/acquire", {"key": "for good", "client_id": "b"})
        for owner in "cde":
            self.post("/lock/acquire", {"key": "shared", "client_id": owner, "mode": "S"})
        self.post("/lock/acquire", {"key": "released", "client_id": "a"})
        self.post("/lock/release", {"key": "released", "client_id": "a"}, keyed=True)
        for owner in ("x", "y", "x"):
            body = {"key": "held", "client_id": owner, "wait": HOUR}
            threading.Thread(target=self._wait, args=(body,), daemon=True).start()
            time.sleep(0.3)

    def _wait(self, body: Answer) -> None:
        # The node is killed during the wait.
        with contextlib.suppress(OSError):
            ask("n2", "/lock/acquire", body)

    def push(self, queue: str, payload: Any, **more: Any) -> bool:
        """Enqueues a message and returns True if it was accepted."""
        return "msg_id" in self.post("/queue/push", {"queue": queue, "payload": payload, **more})

    def queues(self) -> None:
        # A node writes the file PAYLOAD_OWNER only if its first snapshot has a large payload.
        assert self.push("early", "x" * 700)
        self.post("/queue/config", {"queue": "full", "max_messages": 8, "max_deliveries": 1, "visibility": 12 * HOUR})
        for number in range(6):
            self.push("full", number)
        for _ in range(3):
            self.post("/queue/reject", self._delivery("full"))
        self.post("/queue/deq", {"queue": "full"})
        while self.push("full", "until it is full"):
            pass
        self.post("/queue/config", {"queue": "bytes", "max_bytes": 1500})
        while self.push("bytes", "x" * 90):
            pass
        self.push("aging", "came before the time to live")
        self.post("/queue/config", {"queue": "aging", "message_ttl": 10 * HOUR})
        self.push("aging", "ends with the others")
        self.push("aging", "has its own", ttl=20 * HOUR, priority=3)
        self.push("aging", "comes late", delay=2 * HOUR)
        self.post("/queue/push", {"queue": "aging", "payload": "once"}, keyed=True)
        self.post("/queue/config", {"queue": "paused", "paused": True})

    def cache(self) -> None:
        for number in range(12):
            tags = [f"t{number % 3}"] if number % 4 else []
            line = {"key": f"k{number}", "val": {"n": number}, "tags": tags, "ttl": (number + 1) * HOUR}
            self.post("/cache/put", line)
        self.post("/cache/incr", {"key": "count", "by": 5}, keyed=True)
        self.post("/cache/invalidate", {"tag": "t1"})
        self.post("/cache/delete", {"key": "k0"})

    def version_7(self) -> None:
        """Uses the features that log version 7 added."""
        for number in range(4):
            self.push("groups", number, group=f"customer {number % 2}", dedup_id=f"order {number}")
        self.post("/queue/deq", {"queue": "groups"})
        self.post("/lock/acquire_many", {"locks": [{"key": "one"}, {"key": "two"}], "client_id": "m"})
        self.post("/cache/commit", {"items": [{"key": "committed", "val": 1}], "delete": ["k3"]}, keyed=True)
        asyncio.run(ask_redis([f"SET pinned token NX EX {24 * HOUR}", "APPEND text more"]))

    def version_8(self, subscriber: socket.socket) -> None:
        """Uses the features that log version 8 added. `subscriber` must stay open until the nodes are killed."""
        assert self.push("dated", 1, not_before=(datetime.now(UTC) + timedelta(days=1)).isoformat())
        assert self.push("delays.fifo", "blocks its group", group="g", delay=2 * HOUR)
        assert self.push("delays.fifo", "is blocked", group="g")
        self.post("/queue/config", {"queue": "failed", "message_ttl": 10 * HOUR})
        self.post("/queue/config", {"queue": "failing", "dead_letter_queue": "failed"})
        assert self.push("failing", 1, group="g", dedup_id="kept")
        self.post("/queue/reject", self._delivery("failing"))
        subscriber.connect(("127.0.0.1", REDIS_PORT + 1))
        for command in (b"SUBSCRIBE news\r\n", b"PSUBSCRIBE n*\r\n", b"SSUBSCRIBE shard\r\n"):
            subscriber.sendall(command)
            assert b"subscribe" in subscriber.recv(100)
        asyncio.run(ask_redis(WRITES))

    def version_9(self) -> None:
        """Uses the features that log version 9 added."""
        for key in ("invalidated", "extended", "tagged"):
            self.post("/cache/put", {"key": key, "val": 1, "tags": [key_tag(f"source:{key}")]})
        asyncio.run(ask_redis(VERSION_9_WRITES))
        # This value is replicated in pieces.
        self.post("/cache/put", {"key": "large:string", "val": "x" * 1_600_000})
        schedule = {"queue": "reports", "payload": 1, "every": 24 * HOUR, "group": "g", "dedup_id": "report"}
        self.post("/queue/schedule", {"name": "report", **schedule})
        assert self.push("last", 1)
        delivery = self._delivery("last", visibility=HOUR)
        self.post("/queue/extend", {**delivery, "visibility": HOUR, "last_attempt": True})
        for _ in range(2):
            self.post("/queue/enq_batch", {"queue": "purged", "messages": [{"payload": 1}] * 510})
        assert self.post("/queue/purge", {"queue": "purged"}, keyed=True)["purged"] == 1_020
        # The next key of each group moves the older keys to the archive.
        for group in GROUPS:
            self.post("/admin/limits", {"group": group, "limits": {"idempotency_keys_max": 1}})
        self.post("/lock/acquire", {"key": "newest", "client_id": "a"}, keyed=True)
        self.post("/queue/push", {"queue": "newest", "payload": 1}, keyed=True)
        self.post("/cache/incr", {"key": "newest"}, keyed=True)

    def version_14(self) -> None:
        """Uses the features that the log versions 10 to 14 added."""
        self.post("/lock/acquire", {"key": "leader", "client_id": "a", "value": "host-a"})
        self.post("/cache/put", {"key": "without a copy", "val": 1, "keep_copy": False})
        self.post("/cache/incr", {"key": "window", "initial_ttl": 10 * HOUR})
        self.post("/admin/limits", {"group": "queue", "limits": {"disk_bytes_max": 3 << 30}})
        self.post("/queue/config", {"queue": "on disk", "max_bytes": 1 << 30, "visibility": 12 * HOUR})
        # These payloads go to files. Their messages are acknowledged, dead, in flight, ready and delayed.
        for number in range(5):
            assert self.push("on disk", f"{number}" * 700, delay=2 * HOUR if number == 4 else 0)
        for operation in ("ack", "reject"):
            self.post(f"/queue/{operation}", self._delivery("on disk"))
        self.post("/queue/deq", {"queue": "on disk"})

    def version_18(self) -> None:
        """Uses the features that the log versions 17 and 18 added. No rate refills and no hold ends in a test."""
        hold = {"key": "renewed", "client_id": "a"}
        hold["token"] = self.post("/lock/acquire", {**hold, "ttl": HOUR})["token"]
        assert self.post("/lock/renew_many", {"locks": [hold], "ttl": 24 * HOUR})["ok"]
        self._configure("limited", group_concurrency=2)
        self._configure("limited", group="more", concurrency=3)
        self._configure("limited", group="slow", concurrency=0, per_second=SLOW, burst=1)
        self._configure("limited", group="paused", paused=True)
        self._configure("limited", group="held", concurrency=0)
        self._hold("limited", "group")
        for group in ("plain", "more", "slow", "paused", "held"):
            assert all(self.push("limited", f"{group} {number}", group=group) for number in range(4))
        self._configure("narrow", concurrency=1)
        self._configure("slow", per_second=SLOW, burst=2, group_per_second=SLOW, group_burst=5)
        self._hold("held", "queue")
        for queue in ("narrow", "slow", "held", *TURNS):
            assert all(self.push(queue, number) for number in range(3))
        for queue, count in (("limited", 6), ("narrow", 1), ("slow", 2)):
            taken = self.post("/queue/deq", {"queue": queue, "max": 20, "visibility": 12 * HOUR})
            assert len(taken["messages"]) == count, taken
        # The list is stored, and its second queue has the next turn.
        assert self.post("/queue/deq", {"queues": TURNS, "visibility": 12 * HOUR}, keyed=True)["queue"] == TURNS[0]

    def version_22(self) -> None:
        """Uses the features that the log versions 19 to 22 added. No snooze ends and no move advances in a test."""
        for owner, slots in (("wide", 5), ("narrow", 2)):
            assert self.post("/lock/acquire", {"key": "mixed", "client_id": owner, "slots": slots})["ok"]
        self._copies()
        self._kept_dead_letters()
        self._retries()
        self._marked_messages()

    def _copies(self) -> None:
        copy, protected = {"val": 1, "evictable": True}, {"val": 1, "ttl": 24 * HOUR, "evictable": False}
        for operation in ("mput", "commit"):
            items = [{"key": f"copy:{operation}", **copy}, {"key": f"protected:{operation}", **protected}]
            assert self.post(f"/cache/{operation}", {"items": items})["ok"]
        for kind, line in (("copy", copy), ("protected", protected)):
            assert self.post("/cache/put", {"key": f"{kind}:put", **line}, keyed=True)["ok"]
            version = self.post("/cache/put", {"key": f"{kind}:edit", **line})["version"]
            edit = {"key": f"{kind}:edit", "if_version": version, "ttl": 12 * HOUR, "tags": ["edited"]}
            assert self.post("/cache/edit", edit, keyed=True)["ok"]

    def _kept_dead_letters(self) -> None:
        # These values are the stored form of an unset setting.
        defaults = {"dead_ttl": 14 * 24 * HOUR, "max_dead": 100_000, "retry_delay": 0}
        for queue in ("chosen", "unset"):
            self._configure(queue, **defaults)
        self._configure("unset", **dict.fromkeys(defaults, "default"))
        for queue in ("chosen", "unset"):
            self._fail(queue)
        self._configure("stopped", max_bytes=1_500)
        while self.push("stopped", "x" * 90):
            self.post("/queue/reject", self._delivery("stopped"))
        # Only their marks show that these are dead letters. The first has failed again.
        self._configure("former source", dead_letter_queue="former:failed")
        for _ in range(2):
            self._fail("former source")
        assert self.post("/queue/nack", {**self._delivery("former:failed"), "delay": 0, "reason": "again"})["ok"]
        assert self.post("/queue/delete", {"queue": "former source"})["ok"]
        assert self.push("former:failed", "job")

    def _retries(self) -> None:
        for queue in ("chosen", "unset"):
            assert self.push(queue, "second delivery")
            assert self.post("/queue/nack", self._delivery(queue))["state"] == "ready"
            self._delivery(queue, visibility=12 * HOUR)
        for queue in ("started", "waiting"):
            assert self.push(queue, 1, dedup_id="x", dedup="until_started")
        self._delivery("started", visibility=12 * HOUR)
        schedule = {"queue": "reports", "payload": 1, "every": 24 * HOUR, "dedup_id": "x", "dedup": "until_started"}
        assert self.post("/queue/schedule", {"name": "started", **schedule})["ok"]
        self._configure("unordered", group_concurrency=2)
        for payload in ("retry", "running"):
            assert self.push("unordered", payload, group="g")
        retry, _ = (self._delivery("unordered", visibility=12 * HOUR) for _ in range(2))
        assert self.post("/queue/nack", {**retry, "delay": 12 * HOUR})["ok"]
        assert self.push("unordered", "low", group="g")
        assert self.push("unordered", "high", group="g", priority=9)
        self._configure("snoozed", max_deliveries=1)
        for payload, delay in (("sleeps", 12 * HOUR), ("is back", 0)):
            assert self.push("snoozed", payload)
            assert self.post("/queue/nack", {**self._delivery("snoozed"), "snooze": True, "delay": delay})["ok"]

    def _marked_messages(self) -> None:
        assert all(self.push("marked", payload) for payload in ("dead before", "dead after"))
        self.post("/queue/reject", self._delivery("marked"))
        self.mark = looked("/queue/stats", queue="marked")["mark"]
        self.post("/queue/reject", self._delivery("marked"))
        # The move waits for the job in flight. It must not take the later message.
        assert all(self.push("moving", payload, group="g") for payload in ("running", "in the scope"))
        self._delivery("moving", visibility=12 * HOUR)
        assert self.post("/queue/move", {"queue": "moving", "to": "moved"})["count"] == 1
        assert self.push("moving", "later", priority=9)

    def _fail(self, queue: str) -> None:
        assert self.push(queue, "dead")
        assert self.post("/queue/reject", self._delivery(queue))["ok"]

    def _configure(self, queue: str, **settings: Any) -> None:
        assert self.post("/queue/config", {"queue": queue, **settings})["ok"]

    def _delivery(self, queue: str, **fields: float) -> dict[str, str]:
        message = self.post("/queue/deq", {"queue": queue, **fields})
        return {"msg_id": message["msg_id"], "receipt": message["receipt"]}

    def _hold(self, queue: str, scope: str) -> None:
        assert self.push(queue, "asked for the hold", group="held")
        assert self.post("/queue/reject", {**self._delivery(queue), "hold": scope, "delay": 12 * HOUR})["ok"]


def picture(get: Any) -> Answer:
    """Returns all state that the API exposes. `get(path, **query)` sends a request to a node."""
    locks = [row["key"] for row in get("/lock/list", limit=1000)["locks"]]
    queues = [row["queue"] for row in get("/queue/list", limit=1000)["queues"]]
    lines = [row["key"] for row in get("/cache/lines", limit=1000)["lines"]]
    states = ("ready", "in_flight", "delayed", "dead")
    return {
        "locks": {key: get("/lock/status", key=key) for key in locks},
        "queues": {queue: get("/queue/stats", queue=queue) for queue in queues},
        "messages": {
            f"{queue} {state}": get("/queue/peek", queue=queue, state=state, limit=100)["messages"]
            for queue in queues
            for state in states
        },
        "lines": {key: get("/cache/read", key=key) for key in lines},
    }


def looked(path: str, **query: Any) -> Answer:
    """Returns the response of node n1 to a GET request."""
    status, answer = ask("n1", path, **query)
    assert status == 200, (path, query, answer)
    return dict(answer)


def log_version() -> int:
    """Returns the log version that all groups use."""
    (version,) = {*re.findall(rb"^mufakat_log_version\{.*\} (\d+)", ask("n1", "/metrics")[1], re.MULTILINE)}
    return int(version)


def store(path: Path, release: str, checkout: Path, snapshot_entries: str) -> None:
    with tempfile.TemporaryDirectory() as name, socket.socket() as subscriber:
        folder = Path(name)
        filling = Filling()
        with running_nodes(checkout, folder, snapshot_entries):
            filling.queues()
            filling.cache()
            filling.locks()
            filling.version_7()
            filling.version_8(subscriber)
            # `version_9` must come last, because it fills the archive of idempotency keys.
            filling.version_14()
            filling.version_18()
            filling.version_22()
            filling.version_9()
            for group in GROUPS:
                (folder / f"{group}.backup").write_bytes(ask("n1", "/admin/backup", group=group)[1])
            held = picture(looked)
            held["redis"] = list(zip(READS, asyncio.run(ask_redis(READS)), strict=True))
            held["exceptions"] = {"limited": looked("/queue/exceptions", queue="limited")}
            held["schedules"] = looked("/queue/schedules")["schedules"]
            held["mark"] = filling.mark
            held["log_version"] = log_version()
            assert looked("/cache/lines", limit=1)["sharers"]
        assert (folder / "n1" / "queue" / "PAYLOAD_OWNER").exists() == (snapshot_entries == VARIANTS["snapshot"])
        state = {"release": release, "wall_us": time.time_ns() // 1000, "keyed": filling.keyed, **held}
        (folder / STATE).write_text(json.dumps(state, indent=1), encoding="utf-8")
        data = io.BytesIO()
        with tarfile.open(fileobj=data, mode="w:xz", preset=9) as archive:
            for file in sorted(each for each in folder.rglob("*") if each.is_file()):
                archive.add(file, str(file.relative_to(folder)), filter=_plain)
        path.write_bytes(data.getvalue())
        print(f"{path}: {len(data.getvalue())} bytes")


def _plain(info: tarfile.TarInfo) -> tarfile.TarInfo:
    info.uid = info.gid = info.mtime = 0
    info.uname = info.gname = ""
    return info


if __name__ == "__main__":
    for variant, entries in VARIANTS.items():
        target = Path(__file__).with_name(f"{sys.argv[1]}-{variant}.tar.xz")
        if target.exists():
            print(f"{target} is there and stays as it is")
        else:
            store(target, sys.argv[1], Path(sys.argv[2]).resolve(), entries)
