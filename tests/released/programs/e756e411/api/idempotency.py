"""Sends each request twice with the same `Idempotency-Key`, as a client does after a lost response."""

from typing import Any

from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

#: The requests are ordered so that each one has data to work on.
REQUESTS: tuple[tuple[str, dict[str, Any]], ...] = (
    ("POST /lock/acquire", {"key": "a", "client_id": "me"}),
    ("POST /lock/renew", {"key": "a", "client_id": "me", "ttl": 60}),
    ("POST /lock/release", {"key": "a", "client_id": "me"}),
    ("POST /lock/force_release", {"key": "a"}),
    ("POST /queue/enq", {"value": 1}),
    ("POST /queue/push", {"queue": "a", "payload": 1}),
    ("POST /queue/enq_batch", {"messages": [{"payload": 1}], "queue": "a"}),
    ("POST /queue/config", {"queue": "a", "visibility": 60}),
    ("POST /queue/deq", {"queue": "a"}),
    ("POST /queue/extend", {"msg_id": "1", "receipt": "1", "visibility": 60}),
    ("POST /queue/nack", {"msg_id": "1", "receipt": "1"}),
    ("POST /queue/ack", {"msg_id": "1"}),
    ("POST /queue/ack_batch", {"messages": ["1"]}),
    ("POST /queue/reject", {"msg_id": "1", "receipt": "1"}),
    ("POST /queue/redrive", {"queue": "a"}),
    ("POST /queue/pop", {"queue": "a"}),
    ("POST /queue/purge", {"queue": "a"}),
    ("POST /queue/delete", {"queue": "a", "force": True}),
    ("POST /cache/put", {"key": "a", "val": 1}),
    ("POST /cache/write", {"key": "a", "value": 1}),
    ("POST /cache/incr", {"key": "a"}),
    ("POST /cache/mput", {"items": [{"key": "a", "val": 1, "tags": ["a"]}]}),
    ("POST /cache/invalidate", {"tag": "a"}),
    ("POST /cache/get", {"key": "a", "lease_ttl": 5}),
    ("POST /cache/delete", {"key": "a"}),
    ("POST /admin/limits", {"limits": {"waiters_max": None}, "group": "lock"}),
)


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        for number, (request, fields) in enumerate(REQUESTS):
            for _ in range(2):
                await ask(request, headers={"Idempotency-Key": f"again {number}"}, **fields)
