"""Converts the exception of an operation to the error that its client gets, on the fast path and on the stream."""

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.net.middleware import unexpected_error
from mufakat_server.services.base.api.errors import from_raft
from mufakat_server.services.base.api.operation import Operation


def to_api_error(error: Exception, operation: Operation) -> ApiError:
    """Logs an unexpected exception, and hides its details from the client."""
    known = error if isinstance(error, ApiError) else from_raft(error)
    return known or unexpected_error(error, operation.at.path or operation.name)
