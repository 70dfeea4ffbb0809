"""Configures structured logging: readable text on a terminal, and JSON lines everywhere else.

An event is a short constant text, and variable data goes into fields, as in `log.warning("peer unreachable",
peer="node2")`. Records from the standard `logging` module get the same format. Never log per request, and never log
secrets, tokens or client values.
"""

import logging
import sys
from collections.abc import Callable, Mapping
from time import monotonic
from typing import Any, TextIO

import structlog

from .log_file import LogFile, LogStream

#: The rate-limited logger `SparseLog` writes a repeated event at most once in this interval.
SPARSE_SECONDS = 10.0
#: Maximum number of distinct events that `SparseLog` remembers. When it reaches this limit, it forgets them all.
SPARSE_KINDS_MAX = 256

#: The logger of `services.base.api.audit`.
AUDIT_LOGGER = "audit"

#: Processors for all records, including those of other libraries.
_SHARED = (
    structlog.stdlib.add_logger_name,
    structlog.stdlib.add_log_level,
    structlog.processors.TimeStamper(fmt="iso", utc=True),
)


def configure_logs(
    *,
    level: str = "info",
    format: str = "auto",
    stream: TextIO | None = None,
    file: str = "",
    file_bytes_max: int = 0,
    **fields: Any,
) -> None:
    """Sends all logs to `file` if it is set, and otherwise to `stream` (default: stderr). Call it once at startup.

    `format` is auto, json or text. `fields` are added to every line. The file rotates at `file_bytes_max` (0:
    never).

    Raises:
        OSError: the file cannot be opened. The previous configuration stays in effect.
    """
    target = stream or sys.stderr
    on_terminal = not file and target.isatty()
    as_text = format == "text" or (format == "auto" and on_terminal)
    handler = LogFile(file, bytes_max=file_bytes_max) if file else LogStream(target)
    structlog.configure(
        processors=[
            structlog.stdlib.filter_by_level,
            *_SHARED,
            structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        logger_factory=structlog.stdlib.LoggerFactory(),
        wrapper_class=structlog.stdlib.BoundLogger,
        cache_logger_on_first_use=False,
    )
    handler.setFormatter(_formatter(fields, as_text=as_text, colors=as_text and on_terminal))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level.upper())
    # Turn off the access log, because writing a line would cost more than serving the request.
    logging.getLogger("aiohttp.access").setLevel(logging.WARNING)


def configure_audit_log(file: str, *, file_bytes_max: int, **fields: Any) -> None:
    """Sends the audit log to `file`, always as JSON. The level of the other logs does not affect it.

    Raises:
        OSError: the file cannot be opened.
    """
    handler = LogFile(file, bytes_max=file_bytes_max)
    handler.setFormatter(_formatter(fields, as_text=False, colors=False))
    audit = logging.getLogger(AUDIT_LOGGER)
    audit.handlers[:], audit.propagate = [handler], False
    audit.setLevel(logging.INFO)


def _formatter(fields: Mapping[str, Any], *, as_text: bool, colors: bool) -> logging.Formatter:
    def add_fields(_logger: Any, _method: str, event: structlog.typing.EventDict) -> structlog.typing.EventDict:
        return {**fields, **event}

    return structlog.stdlib.ProcessorFormatter(
        foreign_pre_chain=_SHARED,
        processors=[
            structlog.stdlib.ProcessorFormatter.remove_processors_meta,
            add_fields,
            *_renderers(as_text=as_text, colors=colors),
        ],
    )


def reopen_log_file() -> None:
    """Reopens the log file and the audit log. `logrotate` requests this with SIGHUP after it renames a file."""
    log = get_logger("common.logs")
    handlers = (*logging.getLogger().handlers, *logging.getLogger(AUDIT_LOGGER).handlers)
    files = [handler for handler in handlers if isinstance(handler, LogFile)]
    try:
        for file in files:
            file.reopen()
    except OSError as error:
        log.error("cannot reopen the log file; logging continues in the old file", error=str(error))
    else:
        log.info("log file reopened")


def get_logger(name: str) -> Any:
    """Returns a named logger. It may be called before `configure_logs`."""
    return structlog.stdlib.get_logger(name)


class SparseLog:
    """A rate-limited logger for events that clients or peers can trigger at will.
    It writes each (event, kind) pair at most once per `SPARSE_SECONDS`. `kind` is any label, such as a peer's name.
    The field `left_out` of a line is the number of lines that were suppressed before it."""

    def __init__(self, logger: Any, clock: Callable[[], float] = monotonic) -> None:
        self._logger = logger
        self._clock = clock
        #: (event, kind) -> (the earliest time of the next line, the number of suppressed lines).
        self._kinds: dict[tuple[str, str], tuple[float, int]] = {}

    def info(self, event: str, kind: str = "", **fields: Any) -> None:
        self._log(self._logger.info, event, kind, fields)

    def warning(self, event: str, kind: str = "", **fields: Any) -> None:
        self._log(self._logger.warning, event, kind, fields)

    def error(self, event: str, kind: str = "", **fields: Any) -> None:
        self._log(self._logger.error, event, kind, fields)

    def _log(self, write: Callable[..., None], event: str, kind: str, fields: dict[str, Any]) -> None:
        now = self._clock()
        due, left_out = self._kinds.get((event, kind), (now, 0))
        if now < due:
            self._kinds[event, kind] = (due, left_out + 1)
            return
        if len(self._kinds) >= SPARSE_KINDS_MAX:
            self._kinds.clear()
        self._kinds[event, kind] = (now + SPARSE_SECONDS, 0)
        write(event, **fields, **({"left_out": left_out} if left_out else {}))


def _renderers(*, as_text: bool, colors: bool) -> list[structlog.typing.Processor]:
    if as_text:
        return [structlog.dev.ConsoleRenderer(colors=colors)]
    return [structlog.processors.format_exc_info, structlog.processors.JSONRenderer(default=str)]
