"""Sends its own timeout with every request that accepts one."""

from typing import Any

from tests.released.programs.asking import Asking, said
from tests.released.programs.told import Told
from tests.released.programs.watching import Watching

HEADERS = {"Mufakat-Timeout-Ms": "30000"}
HOLD, KEY, QUEUE = {"key": "a", "client_id": "me"}, {"key": "a"}, {"queue": "jobs"}
#: No message has this id.
MESSAGE = {"msg_id": "999", "receipt": "1"}
REQUESTS: dict[str, dict[str, Any]] = {
    "POST /admin/members": {"remove": {"id": "node9", "group": "lock"}},
    "POST /admin/limits": {"group": "lock", "limits": {"holds_max": 1_000}},
    "GET /admin/limits": {},
    "GET /admin/backup": {"group": "lock", "record": False},
    "POST /lock/acquire": HOLD,
    "POST /lock/renew": {**HOLD, "ttl": 60},
    "POST /lock/validate": {**KEY, "token": 1},
    "POST /lock/history": KEY,
    "GET /lock/status": KEY,
    "GET /lock/list": {},
    "GET /lock/graph": {},
    "POST /lock/release": HOLD,
    "POST /lock/acquire_many": {"locks": [KEY, {"key": "b"}], "client_id": "me"},
    "POST /lock/force_release": KEY,
    "POST /queue/config": {**QUEUE, "max_deliveries": 3},
    "POST /queue/enq": {**QUEUE, "value": 1},
    "POST /queue/push": {**QUEUE, "payload": 2},
    "POST /queue/enq_batch": {**QUEUE, "messages": [{"payload": 3}]},
    "POST /queue/deq": QUEUE,
    "POST /queue/pop": QUEUE,
    **{f"POST /queue/{name}": MESSAGE for name in ("ack", "nack", "extend", "reject")},
    "POST /queue/ack_batch": {"messages": [MESSAGE]},
    "POST /queue/cancel": {"msg_ids": ["999"]},
    "POST /queue/schedule": {"name": "daily", **QUEUE, "payload": 1, "every": 86_400},
    "GET /queue/schedules": {},
    "POST /queue/unschedule": {"name": "daily"},
    "POST /queue/move": {"queue": "empty", "to": "jobs"},
    "POST /queue/cancel_move": {"move_id": "999"},
    "GET /queue/list": {},
    **{f"GET /queue/{name}": QUEUE for name in ("stats", "peek", "moves", "sweeps")},
    **{f"POST /queue/{name}": QUEUE for name in ("history", "redrive", "purge", "delete")},
    "POST /cache/put": {**KEY, "val": 1},
    "POST /cache/write": {**KEY, "val": 2},
    "POST /cache/incr": KEY,
    "POST /cache/get": KEY,
    "POST /cache/mget": {"keys": ["a"]},
    "POST /cache/mput": {"items": [{**KEY, "val": 4}]},
    "POST /cache/commit": {"items": [{**KEY, "val": 5}]},
    "POST /cache/invalidate": {"tag": "t"},
    "POST /cache/history": {"prefix": "a"},
    "POST /cache/set_eviction": {"policy": "noeviction"},
    **{f"GET /cache/{name}": KEY for name in ("read", "line", "elements")},
    **{f"GET /cache/{name}": {} for name in ("lines", "largest", "eviction")},
    "POST /cache/delete": KEY,
}


async def program(addresses: list[str], told: Told) -> None:
    """Only the status is recorded, because other programs check the responses."""
    async with Asking(addresses, Told()) as ask:
        for request, fields in REQUESTS.items():
            await ask(request, headers=HEADERS, **fields)
            told(said(request, HEADERS, fields), {"status": ask.told.lines[-1][1]["status"]})
    async with Asking(addresses, told) as ask, Watching(ask, HEADERS, key="a") as watching:
        await watching.next()
