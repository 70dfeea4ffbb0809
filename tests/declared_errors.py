"""Finds error responses whose reason the operation does not declare, so that `/openapi.json` omits it."""

from typing import Any

import pytest
from aiohttp import web

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.net import middleware
from mufakat_server.services.base.api.errors import ALWAYS
from mufakat_server.services.base.api.operation import Operation
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.protocols.http import routes
from mufakat_server.services.protocols.http.failures import to_api_error
from mufakat_server.services.protocols.http.stream import stream

#: Additional error reasons that any stream request can get.
BY_STREAM = ("no_such_route", "cancelled")


def watch_errors(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, str, str]]:
    """Returns a list that collects the path, operation and reason of each undeclared error in this process."""
    found: list[tuple[str, str, str]] = []
    normal = middleware._error_response

    def check(path: str, operation: Operation, error: ApiError, also: tuple[str, ...] = ()) -> ApiError:
        if error.reason not in (*ALWAYS, *also, *operation.refuses):
            found.append((path, operation.name, error.reason))
        return error

    def on_normal_path(request: web.Request, error: Exception, translate: Any) -> web.Response:
        known = error if isinstance(error, ApiError) else translate(error)
        resource = request.match_info.route.resource
        operation = OPERATIONS.by_path.get((request.method, resource.canonical if resource is not None else ""))
        if known is not None and operation is not None:
            check("normal path", operation, known)
        return normal(request, error, translate)

    def on(path: str, also: tuple[str, ...] = ()) -> Any:
        return lambda error, operation: check(path, operation, to_api_error(error, operation), also)

    monkeypatch.setattr(middleware, "_error_response", on_normal_path)
    monkeypatch.setattr(routes, "to_api_error", on("fast path"))
    monkeypatch.setattr(stream, "to_api_error", on("stream", BY_STREAM))
    return found
