"""Wraps API operations so that they enforce the restrictions of access tokens and write the audit log.

A token may be restricted to names with certain prefixes. If no token is, and no token file can add one, only
the audited operations are wrapped.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager, aclosing, nullcontext
from dataclasses import replace
from typing import Any

from mufakat_server.common.settings.config import Settings
from mufakat_server.services.base.api.access import check_names, out_of_bounds
from mufakat_server.services.base.api.audit import AuditEntry
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import Kind, Operation
from mufakat_server.services.base.api.table import Table


def restricted(table: Table, settings: Settings) -> Table:
    """Returns a copy of the table of operations, with the wrappers that the tokens and the audit log need."""
    has_prefixes = bool(settings.auth_tokens_file) or any(token.is_limited for token in settings.auth_tokens)
    return Table(_wrapped(each) if has_prefixes or each.is_audited else each for each in table)


def _wrapped(operation: Operation) -> Operation:
    wrap = _answering if operation.kind is Kind.ANSWER else _yielding
    return replace(operation, carry_out=wrap(operation), at_once=None)


def _answering(operation: Operation) -> Callable[[Call, Any], Awaitable[Any]]:
    async def answer(call: Call, body: Any) -> Any:
        with _audit(operation, call, body) as entry:
            await _check_prefixes(operation, call, body)
            result = await operation.carry_out(call, body)
            if entry is not None:
                entry.response, entry.result = result, "ok" if result.ok else result.reason
            return result

    return answer


def _yielding(operation: Operation) -> Callable[[Call, Any], AsyncIterator[Any]]:
    async def parts(call: Call, body: Any) -> AsyncIterator[Any]:
        with _audit(operation, call, body):
            await _check_prefixes(operation, call, body)
            async with aclosing(operation.carry_out(call, body)) as source:
                async for part in source:
                    yield part

    return parts


def _audit(operation: Operation, call: Call, body: Any) -> AbstractContextManager[AuditEntry | None]:
    if not operation.is_audited:
        return nullcontext()
    return AuditEntry(call.token, call.asked_from, call.protocol, operation.name, body).recording()


async def _check_prefixes(operation: Operation, call: Call, body: Any) -> None:
    """Raises a 403 `ApiError` if the request uses a name outside the prefixes of its token."""
    token, names = call.token, operation.names
    if token is None or not token.is_limited:
        return
    if names is None:
        raise out_of_bounds(token, f"`{operation.name}`, which concerns the whole cluster")
    check_names(token, names.read(body))
    if names.check is not None:
        await names.check(call, body)
