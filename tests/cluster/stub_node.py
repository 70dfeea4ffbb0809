"""A stub node for testing the code that starts and stops nodes.

Like a real node, the stub reads the environment, locks its data directory and serves status requests. The "leader"
is the first node of the cluster that accepts connections. Its term is its 1-based position in the node list.

Marker files next to the data directory change the stub's behaviour:
- `unready`: it reports that it is not ready.
- `stuck`: it reports that its disk is stuck.
- `too_new`: it reports data of a newer release.
- `old`: it reports the log version of 0.3.0, which is below the floor.
- `damaged`: it reports that its data of the group `queue` is damaged.
- `other_token`: it rejects the admin token.
- `refuse`: it exits at once with an error message.
- `hang`: it ignores SIGTERM.
- `late`: it starts and stops slowly.
"""

import json
import os
import signal
import socket
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.server.process_file import INHERITED_VARIABLE, take_process

STARTED = time.monotonic()
NODE_ID = os.environ["MUFAKAT_NODE_ID"]
GROUPS = os.environ["MUFAKAT_GROUPS"].split(",")
FOLDER = Path(os.environ["MUFAKAT_DATA_DIR"]).parent
CLUSTER = [part.partition("=")[::2] for part in os.environ["MUFAKAT_CLUSTER"].split(",")]
PORTS = {node_id: int(address.rpartition(":")[2]) for node_id, address in CLUSTER}
REDIS_PORT = os.environ.get("MUFAKAT_REDIS_PORT", "0")
#: The delay of startup and shutdown if the marker file `late` exists.
LATE_SECONDS = 1.0
TOO_NEW = "a release that supports log version 9"
OLD_LOG_VERSION = 16


def accepts(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def admission() -> dict[str, object]:
    # Do not probe the later nodes. If one of them is frozen, its backlog fills up and `accepts` blocks.
    leader = next(node_id for node_id, port in PORTS.items() if node_id == NODE_ID or accepts(port))
    log_version = OLD_LOG_VERSION if (FOLDER / "old").exists() else FLOOR
    return {
        "role": 2 if leader == NODE_ID else 0,
        "role_name": "leader" if leader == NODE_ID else "follower",
        "term": 1 + list(PORTS).index(leader),
        "leader": leader,
        "voters": list(PORTS),
        "learners": [],
        "membership": "voter",
        "ready": True,
        "version": log_version,
        "known": log_version,
    }


def status() -> dict[str, object]:
    reasons = {"lock": "no leader is known"} if (FOLDER / "unready").exists() else {}
    too_new = dict.fromkeys(GROUPS, TOO_NEW) if (FOLDER / "too_new").exists() else {}
    reasons |= dict.fromkeys(too_new, "this node takes no part, because its data is too new")
    refused = {}
    if (FOLDER / "damaged").exists():
        refused["queue"] = reasons["queue"] = "a checksum is wrong"
    served = [group for group in GROUPS if group not in refused | too_new]
    sick = {}
    if (FOLDER / "stuck").exists():
        problem = f"{NODE_ID} is sick: stuck disk"
        sick[NODE_ID] = {"cause": "stuck_disk", "problem": problem, "evidence": "A write waits.", "advice": ""}
        reasons = dict.fromkeys(GROUPS, problem)
    return {
        "ok": True,
        "id": NODE_ID,
        "cluster": os.environ["MUFAKAT_CLUSTER_ID"],
        "pid": os.getpid(),
        "uptime_s": time.monotonic() - STARTED,
        "data_dir": os.path.abspath(os.environ["MUFAKAT_DATA_DIR"]),
        "version": os.environ.get("MUFAKAT_VERSION", "stub"),
        "redis": f"127.0.0.1:{REDIS_PORT}" if REDIS_PORT != "0" else None,
        "authentication": "MUFAKAT_AUTH_TOKENS" in os.environ,
        "members": dict(CLUSTER),
        "groups": {group: admission() | {"ready": group not in reasons} for group in served},
        "refused": refused,
        "too_new": too_new,
        "not_ready": reasons,
        "sick": sick,
    }


class Answers(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        known = {"ok": True, "id": NODE_ID, "cluster": os.environ["MUFAKAT_CLUSTER_ID"]}
        answer = status() if self.path == "/status" else dict(os.environ) if self.path == "/environ" else known
        body = json.dumps(answer).encode()
        self.send_response(401 if self.path == "/status" and (FOLDER / "other_token").exists() else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: object) -> None:
        pass


class Server(ThreadingHTTPServer):
    #: With the default backlog of 5, concurrent probes wait one second for a TCP retransmission.
    request_queue_size = 64


def stop(*_: object) -> None:
    if not (FOLDER / "hang").exists():
        if server is not None and (FOLDER / "late").exists():
            server.socket.close()
            time.sleep(LATE_SECONDS)
        process.leave()
        os._exit(0)


server: Server | None = None
if (FOLDER / "late").exists():
    time.sleep(LATE_SECONDS)
if (FOLDER / "refuse").exists():
    sys.exit("the stub was told to refuse")
process = take_process(os.environ["MUFAKAT_DATA_DIR"], os.environ.get(INHERITED_VARIABLE, ""))
signal.signal(signal.SIGTERM, stop)
process.note(NODE_ID)
print(f"{NODE_ID} serves", flush=True)
server = Server(("127.0.0.1", PORTS[NODE_ID]), Answers)
server.serve_forever()
