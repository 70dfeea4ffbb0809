"""Recognizes Celery's tasks among the messages that a kombu program publishes."""

import sys
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec


class _Task(msgspec.Struct):
    task: Any
    expires: Any = None


class _OldTask(_Task, kw_only=True):
    """The body of a task with `task_protocol = 1`, which has no headers."""

    id: str
    args: list[Any]


def is_task(message: Mapping[str, Any]) -> bool:
    return _task_in(message) is not None


def expires_in_worker(message: Mapping[str, Any]) -> bool:
    """Returns True for a task with `expires`. A worker that receives it too late reports it as revoked."""
    task = _task_in(message)
    return task is not None and bool(task.expires)


def configured_type_of(exchange: str) -> str | None:
    """Returns the type of an exchange in the queues of this program's Celery apps.

    Celery does not declare the exchange of a `Broadcast` queue when it sends, so kombu does not know the type.
    """
    state = sys.modules.get("celery._state")
    # An app without `amqp` has sent nothing, and reading that attribute would load its configuration.
    for app in [each for each in state._get_active_apps() if "amqp" in vars(each)] if state else ():
        for queue in [*app.amqp.queues.values()]:
            for each in (queue.exchange, *(binding.exchange for binding in queue.bindings)):
                if each is not None and each.name == exchange:
                    return str(each.type)
    return None


def _task_in(message: Mapping[str, Any]) -> _Task | None:
    headers, properties = message["headers"], message["properties"]
    if "task" in headers:
        return _Task(headers["task"], headers.get("expires"))
    # Only JSON is read, because other serializers may run code.
    if message["content-type"] == "application/json" and "correlation_id" in properties:
        with suppress(TypeError, ValueError):
            return msgspec.json.decode(b64decode(message["body"]), type=_OldTask)
    return None
