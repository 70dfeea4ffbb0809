"""Sends each request of a benchmark exactly once, over the connections of the client library.

The library's retries would hide a failover. Its idempotency keys would displace those of other programs, because
the cluster stores a limited number. So requests have no key, and the workloads handle unknown outcomes themselves.
"""

from collections.abc import Mapping

import msgspec

from mufakat._connection.calls import Calls
from mufakat._connection.link import NodeLost, Unreachable
from mufakat._connection.nodes import Link

from ..errors import CommandFailed
from .generator import OperationFailed

#: These replace the node's messages, whose advice to retry does not apply here.
_SHORT_MESSAGES = {
    "outcome_unknown": "does not know the outcome.",
    "no_leader": "knows no leader.",
    "no_quorum": "cannot reach a majority.",
}


class RequestFailed(OperationFailed):
    """A request failed, and a later one may succeed. If `is_unknown`, it may take effect nevertheless."""

    def __init__(self, message: str, *, is_unknown: bool = False) -> None:
        super().__init__(message)
        self.is_unknown = is_unknown


class Sender:
    """One connection for each group. After a failure, it changes to another node as the library does."""

    def __init__(self, calls: Calls) -> None:
        self.calls = calls

    async def link(self, group: str) -> Link:
        """Returns the connection to a node of the group. Raises `RequestFailed`, or `Refused` for a bad token."""
        try:
            return self.calls.nodes.chosen(group) or await self.calls.nodes.find(group)
        except Unreachable as error:
            raise RequestFailed(f"No node of `{group}` can be reached ({error}).") from None

    async def ask[Response](self, operation: str, body: Mapping[str, object], kind: type[Response]) -> Response:
        """Returns the response, in which `ok` may be false.

        Raises:
            RequestFailed: the cluster is unavailable or overloaded, or it did not respond.
            MufakatError: the cluster rejected the request, and would do so again.
            CommandFailed: a limit of the group is reached, or the response lacks a field.
        """
        group = operation.partition(".")[0]
        link = await self.link(group)
        try:
            answer = await link.ask(operation, body, None, self.calls.seconds)
        except NodeLost as lost:
            failed = self.calls.on_lost(operation, link, lost)
        else:
            if answer.status == 200:
                return _parse(operation, answer.body, kind)
            if answer.body.get("reason") == "quota":
                # Further load would take the last room from other programs.
                raise CommandFailed(f"The benchmark has reached a limit of `{group}`. {answer.body['detail']}")
            failed = self.calls.classify(operation, link, answer)
        short = _SHORT_MESSAGES.get(failed.error.reason)
        message = failed.error.detail if short is None else f"{link.address} {short}"
        raise RequestFailed(f"{operation}: {message}", is_unknown=failed.is_unknown)


def _parse[Response](operation: str, body: Mapping[str, object], kind: type[Response]) -> Response:
    try:
        return msgspec.convert(body, kind, strict=False)
    except msgspec.ValidationError as error:
        raise CommandFailed(f"The response to `{operation}` is not usable ({error}).") from None
