"""A request of SQS's clients, as operations see it."""

from aiohttp import web
from multidict import istr

from mufakat_server.services.http.routes import HttpCall
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.queue import GROUP

#: SDKs send the same one with each try of one call. PHP's has another name for it.
_INVOCATION, _INVOCATION_OF_PHP = istr("amz-sdk-invocation-id"), istr("aws-sdk-invocation-id")
#: By which protocol a proxy was asked; the first one, where there are several.
_SCHEME = istr("X-Forwarded-Proto")


class SqsCall(HttpCall):
    """What was put in by the first of several tries is not put in again."""

    __slots__ = ("_role", "key", "origin")

    def __init__(self, context: NodeContext, request: web.Request, role: str | None) -> None:
        super().__init__(context, GROUP, request.method, request.headers, request.protocol)
        self._role = role
        #: The idempotency key; an operation may have a better one, or none.
        self.key = request.headers.get(_INVOCATION) or request.headers.get(_INVOCATION_OF_PHP)
        scheme = "https" if request.headers.get(_SCHEME, "").startswith("https") else request.scheme
        #: The address by which the client reached this node, or a proxy that speaks TLS for it.
        self.origin = f"{scheme}://{request.host}"

    @property
    def role(self) -> str | None:
        return self._role

    @property
    def given_key(self) -> str | None:
        return self.key
