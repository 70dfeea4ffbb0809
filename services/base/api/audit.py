"""Writes the audit log: one line for each administrative operation, in any protocol.

`common.telemetry.logs.configure_audit_log` directs the lines to their own file.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from msgspec import json

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.settings.tokens import Token
from mufakat_server.common.telemetry.logs import AUDIT_LOGGER, SparseLog, get_logger

from .errors import from_raft

#: A longer request or response is cut to this many bytes, and recorded as text.
FIELD_BYTES_MAX = 2_000

_logger = get_logger(AUDIT_LOGGER)
_sparse = SparseLog(_logger)


@dataclass(slots=True)
class AuditEntry:
    #: None if authentication is off.
    token: Token | None
    address: str | None
    protocol: str
    operation: str
    #: The fields or arguments of the request. None if the request was refused before they were read.
    request: Any = None
    #: `ok`, or the `reason` of the failure.
    result: str = "ok"
    response: Any = None

    @contextmanager
    def recording(self) -> Iterator[AuditEntry]:
        """Writes the entry when the block ends. If the block raises, the error becomes the `result`."""
        try:
            yield self
        except BaseException as error:
            self.result = result_of(error)
            raise
        finally:
            self.write()

    def write(self) -> None:
        if self.result == "forbidden":
            self.write_sparsely()
        else:
            _logger.info("audit", **self._fields())

    def write_sparsely(self, target: str = "") -> None:
        """Writes the entry, but skips recent repeats with the same token, operation, result and `target`. Otherwise
        a client without the role `admin` could flood the log, until log rotation deletes the important lines."""
        fields = self._fields()
        _sparse.info("audit", f"{fields['token']} {self.operation} {self.result} {target}", **fields)

    def _fields(self) -> dict[str, Any]:
        return {
            "token": None if self.token is None else self.token.name,
            "address": self.address,
            "protocol": self.protocol,
            "operation": self.operation,
            "request": _shortened(self.request),
            "response": _shortened(self.response),
            "result": self.result,
        }


def _shortened(value: Any) -> Any:
    encoded = json.encode(value)
    if len(encoded) > FIELD_BYTES_MAX:
        return encoded[:FIELD_BYTES_MAX].decode(errors="ignore")
    return json.decode(encoded)


def result_of(error: BaseException) -> str:
    if isinstance(error, asyncio.CancelledError | GeneratorExit):
        # The client has left. A command that was already proposed may still take effect.
        return "outcome_unknown"
    known = error if isinstance(error, ApiError) else from_raft(error) if isinstance(error, Exception) else None
    if known is not None:
        return known.reason
    # The errors of SQS have a code.
    return getattr(error, "code", "error")
