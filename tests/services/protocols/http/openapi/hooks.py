"""Hooks for schemathesis.

They shorten long waits and send whole floats as integers. They also reject undocumented response fields, which real
clients must tolerate because later releases may add fields.
"""

from typing import Any
from urllib.parse import urlsplit

import schemathesis

from mufakat_server.common.settings.parsers import parse_address

#: Longer waits are shortened to this number of seconds.
WAIT_S = 0.01


@schemathesis.hook
def before_load_schema(context: Any, raw_schema: dict[str, Any]) -> None:
    """Forbids undocumented fields in responses."""
    for schema in raw_schema["components"]["schemas"].values():
        schema.setdefault("additionalProperties", False)


@schemathesis.hook
def before_call(context: Any, case: Any, kwargs: Any) -> None:
    if isinstance(case.body, dict | list | float):
        # Assign only to an existing body. Reassigning an absent optional body would count as an invalid body.
        case.body = whole(case.body)
    for fields in (case.body, case.query):
        if isinstance(fields, dict) and isinstance(fields.get("wait"), int | float) and 0 < fields["wait"] <= 3_600:
            fields["wait"] = WAIT_S
        for name in ("key", "keys"):
            if isinstance(fields, dict) and name in fields:
                fields[name] = outside_database_0(fields[name])
    if case.operation.definition.raw["operationId"] == "queue.enq" and isinstance(case.body, dict):
        # The OpenAPI links that follow need an explicit queue name.
        case.body.setdefault("queue", "default")
    added = case.body.get("add") if isinstance(case.body, dict) else None
    if isinstance(added, dict) and is_address(added.get("address")):
        # A node connects to a new member. Use the node's own address, so that the test contacts no other host.
        added["address"] = urlsplit(case.operation.base_url).netloc


def outside_database_0(keys: Any) -> Any:
    """Moves escaped names to database 1. No pattern can say that database 0 has them only for binary keys."""
    if isinstance(keys, list):
        return [outside_database_0(each) for each in keys]
    return keys.replace("\x100:", "\x101:") if isinstance(keys, str) else keys


def is_address(value: Any) -> bool:
    try:
        return isinstance(value, str) and bool(parse_address(value))
    except ValueError:
        return False


def whole(value: Any) -> Any:
    """Recursively replaces 5.0 with 5. JSON Schema treats both as integers, but real clients send 5."""
    if isinstance(value, list):
        return [whole(each) for each in value]
    if isinstance(value, dict):
        return {name: whole(each) for name, each in value.items()}
    return int(value) if isinstance(value, float) and value.is_integer() and abs(value) < 2**63 else value
