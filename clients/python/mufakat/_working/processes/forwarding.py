"""Gives a child the logging of its parent.

The child has the handlers that the import of its modules has added. For the parent's other handlers, such as those of
`main()` or of `mufakat worker`, it forwards its records.
"""

import logging
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from .frames import Logged


class LoggerSettings(NamedTuple):
    name: str
    level: int
    disabled: bool
    propagate: bool
    has_handlers: bool


def logger_settings() -> list[LoggerSettings]:
    loggers = (logging.root, *logging.root.manager.loggerDict.copy().values())
    return [
        LoggerSettings(each.name, each.level, each.disabled, each.propagate, _has_handlers(each))
        for each in loggers
        if isinstance(each, logging.Logger)
    ]


def follow_parent(settings: list[LoggerSettings], send: Callable[[Logged], bool]) -> None:
    """Runs in the child. `send` returns False if the parent cannot be reached."""
    for each in settings:
        logger = logging.getLogger(each.name)
        logger.setLevel(each.level)
        logger.disabled, logger.propagate = each.disabled, each.propagate
        if each.has_handlers and not _has_handlers(logger):
            logger.addHandler(_Forwarder(each.name, send))


def emit(logged: Logged) -> None:
    """Runs in the parent. It skips `Logger.handle`, whose filters and hooks have already run in the child."""
    record = logging.makeLogRecord(logged.record)
    for handler in logging.getLogger(logged.logger).handlers:
        if record.levelno >= handler.level:
            handler.handle(record)


def _has_handlers(logger: logging.Logger) -> bool:
    return not all(isinstance(each, logging.NullHandler) for each in logger.handlers)


class _Forwarder(logging.Handler):
    def __init__(self, logger: str, send: Callable[[Logged], bool]) -> None:
        super().__init__()
        self._logger = logger
        self._send = send

    def emit(self, record: logging.LogRecord) -> None:
        try:
            # This sets `message` and `exc_text`.
            self.format(record)
            fields = vars(record) | {"msg": record.message, "args": None, "exc_info": None}
            is_sent = self._send(Logged(self._logger, {name: _plain(value) for name, value in fields.items()}))
        except Exception:
            self.handleError(record)
        else:
            if not is_sent and logging.lastResort is not None:
                logging.lastResort.handle(record)


def _plain(value: Any) -> Any:
    """An `extra` may hold any object, such as a request."""
    try:
        return msgspec.to_builtins(value, enc_hook=str)
    except Exception:
        return repr(value)
