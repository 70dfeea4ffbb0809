"""The context of an SQS request, which is passed to its operation."""

from aiohttp import web
from multidict import istr

from mufakat_server.services.http.routes import HttpCall
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.queue import GROUP

#: SDKs send the same invocation id with each retry of a call. The PHP SDK uses another header name.
_INVOCATION, _INVOCATION_OF_PHP = istr("amz-sdk-invocation-id"), istr("aws-sdk-invocation-id")
#: The scheme with which the client reached a proxy. With several proxies, the first value counts.
_SCHEME = istr("X-Forwarded-Proto")


class SqsCall(HttpCall):
    """An SQS request. The SDK's invocation id is the idempotency key, so a retry does not enqueue a message twice."""

    __slots__ = ("_role", "key", "origin")

    def __init__(self, context: NodeContext, request: web.Request, role: str | None) -> None:
        super().__init__(context, GROUP, request.method, request.headers, request.protocol)
        self._role = role
        #: The idempotency key. An operation may replace it or set it to None.
        self.key = request.headers.get(_INVOCATION) or request.headers.get(_INVOCATION_OF_PHP)
        scheme = "https" if request.headers.get(_SCHEME, "").startswith("https") else request.scheme
        #: The address at which the client reached this node or its TLS proxy.
        self.origin = f"{scheme}://{request.host}"

    @property
    def role(self) -> str | None:
        return self._role

    @property
    def given_key(self) -> str | None:
        return self.key
