"""Asks every API operation, over HTTP and the stream, with every role, with and without a prefix.

In a request, `@` stands for the beginning of a name, `#message` for a message in flight, `#move` for a move and
`#batch` for an open batch. Each request is sent once with only the token's own names, and once more for each place
with another team's name there.
"""

import json
from itertools import product

import pytest

from mufakat_server.services.base.api.operation import Kind
from mufakat_server.services.operations.catalogue import OPERATIONS
from tests.access.tools import ADMIN, USERS, filled, variants

pytestmark = [pytest.mark.cluster, pytest.mark.long]

LOCK, MESSAGE = {"key": "@lock", "client_id": "c"}, {"msg_id": "#message"}
RESTORE = {"group": "lock", "life": "r06449c1d2e3f00-9c0d1e77a1b2"}
#: Any token may send an outdated receipt, because it has no effect. So the test inserts the current one.
DELIVERY = MESSAGE | {"receipt": "RECEIPT"}
MEMBER = {"queue": "@q", "batch": "#batch", "member": "a"}
ITEM = {"key": "@key", "val": 1, "tags": ["@tag"]}

#: The required role, and requests that together use every field with a name or an id.
REQUESTS = {
    "node.health": ("public", {}),
    "node.livez": ("public", {}),
    "node.readyz": ("public", {}),
    "node.status": ("reader", {}),
    "node.metrics": ("reader", {}),
    "node.elections": ("reader", {}),
    "node.log": ("reader", {"group": "lock"}),
    "node.history": ("reader", {}),
    "node.backups": ("reader", {}),
    "admin.members": ("admin", {}),
    "admin.change_members": ("admin", {"remove": {"id": "no-such-node"}}),
    "admin.transfer_leader": ("admin", {"group": "lock", "to": "no-such-node"}),
    "admin.partition": ("admin", {"seconds": 0.001, "at_next_write": True}),
    "admin.heal": ("admin", {}),
    "admin.backup": ("admin", {"group": "lock"}),
    "admin.backup_parts": ("admin", {"group": "lock"}),
    "admin.record_backup": ("admin", {"group": "lock"}),
    "admin.begin_restore": ("admin", {**RESTORE, "size": 1}),
    "admin.restore_part": ("admin", {**RESTORE, "offset": 0, "base64": ""}),
    "admin.finish_restore": ("admin", {"restores": [RESTORE]}),
    "admin.undo_restore": ("admin", {**RESTORE, "index": 1}),
    "admin.hash": ("admin", {"group": "lock"}),
    "admin.repair": ("admin", {}),
    "admin.check_payloads": ("admin", {}),
    "admin.payload_check": ("admin", {}),
    "admin.limits": ("admin", {}),
    "admin.set_limits": ("admin", {"group": "queue", "limits": {"queues_max": None}}),
    "cache.eviction": ("reader", {}),
    "cache.set_eviction": ("admin", {"policy": "volatile-first"}),
    "admin.connections": ("admin", {}),
    "admin.close_connection": ("admin", {"id": 1}),
    "lock.acquire": ("client", LOCK, {"name": "@lock", "owner": "c"}),
    "lock.acquire_many": ("client", {"locks": [{"key": "@a"}, {"name": "@b"}], "client_id": "c"}),
    "lock.release": ("client", LOCK),
    "lock.renew": ("client", LOCK | {"ttl": 5}),
    "lock.renew_many": (
        "client",
        {"locks": [{"key": "@a", "client_id": "c", "token": 1}, {"name": "@b", "owner": "c", "token": 2}], "ttl": 5},
    ),
    "lock.force_release": ("admin", LOCK),
    "lock.validate": ("reader", {"key": "@free", "token": 1}),
    "lock.watch": ("reader", {"key": "@lock"}, {"name": "@lock"}),
    "lock.status": ("reader", {"key": "@lock"}, {"name": "@lock"}),
    "lock.list": ("reader", {}),
    "lock.graph": ("reader", {}, {"key": "@lock"}),
    "queue.enq": ("client", {"queue": "@q", "value": 1}, MEMBER | {"value": 1}),
    "queue.push": ("client", {"queue": "@q", "payload": 1}, MEMBER | {"payload": 1}),
    "queue.enq_batch": (
        "client",
        {"queue": "@q", "messages": [{"payload": 1}, {"payload": 2, "queue": "@r"}, MEMBER | {"payload": 3}]},
    ),
    "queue.deq": ("client", {"queue": "@q"}),
    "queue.consume": ("client", {"queue": "@flight"}),
    "queue.pop": ("client", {"queue": "@q"}),
    "queue.ack": (
        "client",
        MESSAGE | {"then": [{"payload": 1, "queue": "@q"}, MEMBER | {"payload": 2}], "result": 1},
        {"messages": ["#message", MESSAGE]},
    ),
    "queue.ack_batch": ("client", {"messages": ["#message", MESSAGE]}),
    "queue.nack": ("client", DELIVERY),
    "queue.extend": ("client", DELIVERY),
    "queue.reject": ("client", DELIVERY),
    "queue.cancel": ("client", {"msg_ids": ["#message"]}, {"msg_ids": ["#message"], "queue": "@q"}),
    "queue.config": ("client", {"queue": "@configured", "dead_letter_queue": "@dead"}),
    "queue.redrive": ("admin", {"queue": "@q"}),
    "queue.purge": ("admin", {"queue": "@q"}),
    "queue.delete": ("admin", {"queue": "@q"}),
    "queue.sources": ("reader", {"queue": "@q"}),
    "queue.groups": ("reader", {"queue": "@q"}),
    "queue.exceptions": ("reader", {"queue": "@q"}),
    "queue.stats": ("reader", {"queue": "@q"}),
    "queue.list": ("reader", {}),
    "queue.activity": ("reader", {}),
    "queue.peek": ("reader", {"queue": "@q"}, MESSAGE),
    "queue.job": ("reader", MESSAGE, {"queue": "@q", "dedup_id": "a"}),
    "queue.batch.open": ("client", {"name": "@child", "parent": "#batch", "final": [{"queue": "@r", "payload": 1}]}),
    "queue.batch.close": ("client", {"name": "#batch"}),
    "queue.batch.cancel": ("client", {"name": "#batch"}),
    "queue.batch": ("reader", {"name": "#batch"}),
    "queue.batches": ("reader", {}),
    "queue.schedule": ("client", {"name": "@daily", "queue": "@q", "payload": 1, "every": 86_400}),
    "queue.schedule.pause": ("client", {"name": "@daily", "queue": "@q"}),
    "queue.schedule.resume": ("client", {"name": "@daily", "queue": "@q"}),
    "queue.schedule.prune": ("client", {"queues": ["@q", "@r"]}),
    "queue.unschedule": ("client", {"name": "@daily", "queue": "@q"}),
    "queue.schedules": ("reader", {}),
    "queue.move": ("admin", {"queue": "@empty", "to": "@q"}),
    "queue.sweeps": ("reader", {"queue": "@q"}),
    "queue.moves": ("reader", {"queue": "@q"}),
    "queue.cancel_move": ("admin", {"move_id": "#move"}),
    "cache.put": ("client", ITEM),
    "cache.get": ("reader", {"key": "@key"}, {"key": "\x103:@key"}),
    "cache.read": ("reader", {"key": "@key"}),
    "cache.delete": ("client", {"key": "@key"}),
    "cache.renew": ("client", {"key": "@key", "lease": 1, "lease_ttl": 1}),
    "cache.edit": ("client", {"key": "@edited", "if_version": 1, "val": 1, "tags": ["@tag"]}),
    "cache.incr": ("client", {"key": "@count"}),
    "cache.mget": ("reader", {"keys": ["@a", "@b"]}),
    "cache.mput": ("client", {"items": [ITEM]}),
    "cache.commit": ("client", {"items": [ITEM], "delete": ["@b"], "if_versions": {"@missing": 0}}),
    "cache.invalidate": ("client", {"tag": "@tag"}),
    "cache.elements": ("reader", {"key": "@key"}),
    "cache.line": ("reader", {"key": "@key"}),
    "cache.lines": ("reader", {}),
    "cache.largest": ("reader", {}),
    "cache.slowlog": ("reader", {}),
    "cache.watch": ("reader", {"key": "@key"}, {"prefix": "@"}),
    "lock.history": ("reader", {"key": "@lock"}, {"name": "@lock"}),
    "queue.history": ("reader", {"queue": "@q"}),
    "cache.history": ("reader", {"prefix": "@"}),
}
#: These requests pass the access checks, and then fail: the cluster is healthy, and has no such node or key.
FAILING = {
    "admin.repair": 400,
    "cache.edit": 409,
    "admin.transfer_leader": 409,
    **dict.fromkeys(("admin.begin_restore", "admin.restore_part", "admin.finish_restore", "admin.undo_restore"), 409),
}


def test_the_table_has_every_operation():
    assert REQUESTS.keys() == OPERATIONS.by_name.keys()


@pytest.mark.parametrize("name", REQUESTS)
async def test_operation_allows_exactly_the_right_tokens(site, name):
    role, *requests = REQUESTS[name]
    operation = OPERATIONS.by_name[name]
    protocols = [site.http] * bool(operation.at.path) + [site.stream] * (operation.kind is not Kind.FILE)
    is_cluster_wide = name.startswith("admin.") or name in ("node.metrics", "cache.set_eviction")
    found, expected, delivery = {}, {}, {"receipt": ""}

    async def new_id(kind, prefix):
        if kind == "batch":
            await site.ask(ADMIN, "queue.batch.open", name=(batch := f"{prefix}{name}-{len(found)}"))
            return batch
        if kind == "move":
            await site.ask(ADMIN, "queue.config", queue=f"{prefix}empty")
            return (await site.ask(ADMIN, "queue.move", queue=f"{prefix}empty"))["move_id"]
        await site.ask(ADMIN, "queue.push", queue=f"{prefix}flight", payload=1)
        delivery.update(await site.ask(ADMIN, "queue.deq", queue=f"{prefix}flight"))
        return delivery["msg_id"]

    for text in map(json.dumps, requests):
        for prefixes, user, send in product(variants(text), USERS, protocols):
            case = (text, prefixes, user.name, send.__name__)
            if user.role == "public" and (role != "public" or send == site.stream):
                expected[case] = 401
            elif not user.may(role, prefixes) or (user.is_limited and is_cluster_wide):
                expected[case] = 403
            else:
                expected[case] = FAILING.get(name, 200)
            if name == "queue.consume":
                await site.ask(ADMIN, "queue.push", queue=f"{prefixes[0]}flight", payload=1)
            body = (await filled(text, prefixes, new_id)).replace("RECEIPT", delivery["receipt"])
            found[case], _ = await send(user, name, json.loads(body))
            if name == "queue.schedule":
                # The next case may use the name for another queue.
                await site.ask(ADMIN, "queue.unschedule", name=json.loads(body)["name"])

    assert found == expected
