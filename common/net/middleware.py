"""Provides the middleware for client requests, which checks access, records latency and converts errors to JSON.

A single middleware does all three, because each aiohttp middleware costs a coroutine per request. Clients never see
a stack trace. Metrics are labelled with the route template, never with text from the client.
"""

from collections.abc import Awaitable, Callable, Sequence
from time import perf_counter
from typing import Any

from aiohttp import hdrs, web
from aiohttp.typedefs import Middleware

from ..api_error import ApiError, bad_request, internal_error
from ..telemetry.logs import SparseLog, get_logger
from ..telemetry.metrics import Metrics
from .json_bodies import error_response, json_response

#: Status recorded if the client disconnects before the response, as in nginx.
CLIENT_CLOSED_REQUEST = 499

#: Metric label for requests that match no route.
UNMATCHED_ROUTE = "unmatched"

#: Maximum length of a request path that an error message quotes or suggests a route for.
HINT_PATH_LENGTH_MAX = 60
Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]
#: Converts an exception from a lower layer to an error response. Returns None for an unknown exception.
Translate = Callable[[Exception], ApiError | None]

#: An `OPTIONS` request for these paths is about the whole server. Some load balancers can only probe `OPTIONS /`.
WHOLE_SERVER_PATHS = frozenset({"/", "*"})
WHOLE_SERVER_METHODS = ("GET", "HEAD", "OPTIONS", "POST")

#: Rate-limited, because clients can repeat a failing request at any rate.
log = SparseLog(get_logger("common.middleware"))


def request_middleware(
    metrics: Metrics,
    *,
    guard: Callable[[web.Request], None],
    translate: Translate,
    unknown_path: Callable[[web.Request], ApiError],
) -> Middleware:
    """Returns the middleware. `guard` raises `ApiError` to reject a request. `unknown_path` returns the error for a
    path that matches no route."""
    observers: dict[tuple[Any, int], Callable[[float], None]] = {}

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        started = perf_counter()
        status = CLIENT_CLOSED_REQUEST
        try:
            guard(request)
            response = await handler(request)
            status = response.status
            return response
        except web.HTTPException as error:
            status = error.status
            if status < 400:
                raise
            response = _http_error(request, error, unknown_path)
            status = response.status
            return response
        except Exception as error:
            response = _error_response(request, error, translate)
            status = response.status
            return response
        finally:
            route = request.match_info.route
            observe = observers.get((route, status))
            if observe is None:
                observe = _observer(metrics, request, route, status)
                if route.resource is not None:
                    observers[route, status] = observe
            observe(perf_counter() - started)

    return middleware


def _observer(metrics: Metrics, request: web.Request, route: Any, status: int) -> Callable[[float], None]:
    if route.resource is None:
        # Do not use the method as a label: a client can send any word, and each word would create a time series.
        labels = (UNMATCHED_ROUTE, UNMATCHED_ROUTE, str(status))
    else:
        method = route.method if route.method != hdrs.METH_ANY else "any"
        labels = (route.resource.canonical, method, str(status))
    return metrics.http_request_seconds.labels(*labels).observe


def _error_response(request: web.Request, error: Exception, translate: Translate) -> web.Response:
    """Returns the response for a handler's exception. Re-raises an unknown exception if the client disconnected."""
    known = error if isinstance(error, ApiError) else translate(error)
    if request.transport is None or request.transport.is_closing():
        if known is None:
            raise error
        # The client disconnected. Return a response anyway, because an exception would look like a node failure.
        return error_response(known)
    if request.writer.output_size > 0:
        # Part of the response was already sent. Closing the connection is the only way to signal the failure.
        route = _template(request)
        log.error("response cut short", f"{route} {type(error).__name__}", route=route, exc_info=error)
        raise ConnectionResetError("the response was cut short") from error
    if known is None and isinstance(error, web.RequestPayloadError):
        known = bad_request("The body ended early or does not match its headers; send it again.")
    return error_response(known or unexpected_error(error, _template(request)))


def unexpected_error(error: Exception, route: str) -> ApiError:
    """Logs an unexpected exception and returns the 500 error for the client."""
    log.error("request failed", f"{route} {type(error).__name__}", route=route, exc_info=error)
    return internal_error()


def _http_error(
    request: web.Request, error: web.HTTPException, unknown_path: Callable[[web.Request], ApiError]
) -> web.Response:
    """Returns the response to a request that aiohttp rejected. `OPTIONS` gets the list of allowed methods."""
    if request.method == hdrs.METH_OPTIONS:
        if request.path in WHOLE_SERVER_PATHS:
            return _methods(WHOLE_SERVER_METHODS)
        if isinstance(error, web.HTTPMethodNotAllowed):
            return _methods(sorted({*error.allowed_methods, hdrs.METH_OPTIONS}))
    if isinstance(error, web.HTTPNotFound) and request.match_info.route.resource is None:
        return error_response(unknown_path(request))
    return error_response(_refusal(request, error))


def _methods(methods: Sequence[str]) -> web.Response:
    return json_response({"ok": True, "methods": methods}, headers={hdrs.ALLOW: ", ".join(methods)})


def _refusal(request: web.Request, error: web.HTTPException) -> ApiError:
    if isinstance(error, web.HTTPMethodNotAllowed):
        allowed = ", ".join(sorted(error.allowed_methods - {hdrs.METH_HEAD}))
        return ApiError(
            405,
            "method_not_allowed",
            f"{shown_path(request)} accepts {allowed}, not {request.method[:HINT_PATH_LENGTH_MAX]}; "
            f"the nearest route is `{allowed.partition(',')[0]} {request.path[:HINT_PATH_LENGTH_MAX]}`.",
            headers={hdrs.ALLOW: allowed},
        )
    if isinstance(error, web.HTTPRequestEntityTooLarge):
        return ApiError(
            413, "too_large", f"The body is over the limit of {request.client_max_size} bytes; send less at a time."
        )
    return ApiError(error.status, "bad_request", f"{error.reason}; see the API documentation.")


def shown_path(request: web.Request) -> str:
    """Returns the request path, truncated and quoted for an error message."""
    path = request.path
    return f"`{path if len(path) <= HINT_PATH_LENGTH_MAX else path[:HINT_PATH_LENGTH_MAX] + '...'}`"


def _template(request: web.Request) -> str:
    resource = request.match_info.route.resource
    return UNMATCHED_ROUTE if resource is None else resource.canonical
