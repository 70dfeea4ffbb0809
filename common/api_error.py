"""Defines `ApiError`, the exception that rejects a client's request in any protocol.

Code rejects a request by raising this exception, never by returning a response.
"""

from collections.abc import Mapping
from typing import Any


class ApiError(Exception):
    """An error response to a client, caused by a bad request or by a problem in the cluster.

    `reason` is the machine-readable code. `detail` is one sentence that explains what to do. `facts` are additional
    fields of the response, and `headers` are additional headers such as `Retry-After`.
    """

    def __init__(
        self,
        status: int,
        reason: str,
        detail: str,
        *,
        facts: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(f"{status} {reason}: {detail}")
        self.status = status
        self.reason = reason
        #: The detail may quote a header that is not valid UTF-8. Replace such bytes so that encoding cannot fail.
        self.detail = detail if detail.isascii() else detail.encode("utf-8", "replace").decode()
        self.facts = dict(facts or {})
        self.headers = dict(headers or {})

    @property
    def body(self) -> dict[str, Any]:
        return {"ok": False, "reason": self.reason, "detail": self.detail, **self.facts}


def bad_request(detail: str) -> ApiError:
    """Returns a 400 error. `detail` should name the field and explain what to do."""
    return ApiError(400, "bad_request", detail)


def internal_error() -> ApiError:
    return ApiError(
        500, "internal", "This node had an internal error; see its log for details. The outcome is unknown."
    )
