"""Sends the log records of a child to its parent, whose filters and handlers treat them like their own.

So it does not matter where the program has set up logging, and each log file has one writer.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from traceback import print_exc
from typing import Any

from .errors import error_of, failure_of
from .frames import Logged

_PLAIN = (type(None), bool, int, float, str, bytes)


def logger_levels() -> dict[str, int]:
    return {each.name: each.level for each in _loggers()}


def forward_records(levels: dict[str, int], send: Callable[[Logged], bool]) -> None:
    """Runs in the child, after its imports. `send` returns False if the parent cannot be reached."""
    for name, level in levels.items():
        logging.getLogger(name).setLevel(level)
    for each in _loggers():
        each.handlers, each.filters, each.propagate, each.disabled = [], [], True, False
    logging.root.addHandler(_Forwarder(send))


def emit(logged: Logged) -> None:
    """Runs in the parent, like `Logger.handle`.

    It skips `callHandlers`, because Sentry patches that method and would report the record a second time.
    """
    try:
        record = logging.makeLogRecord(logged.record)
        if logged.failure is not None:
            error = error_of(logged.failure)
            record.exc_info = (type(error), error, None)
        logger = logging.getLogger(record.name)
        if not logger.disabled and (passed := logger.filter(record)):
            record = passed if isinstance(passed, logging.LogRecord) else record
            for handler in _handlers_of(logger) or filter(None, [logging.lastResort]):
                if record.levelno >= handler.level:
                    handler.handle(record)
    except Exception:
        # A filter may raise any error. Logging it would call that filter again.
        print_exc()


def _loggers() -> list[logging.Logger]:
    found = (logging.root, *logging.root.manager.loggerDict.copy().values())
    return [each for each in found if isinstance(each, logging.Logger)]


def _handlers_of(logger: logging.Logger) -> list[logging.Handler]:
    return logger.handlers + (_handlers_of(logger.parent) if logger.propagate and logger.parent else [])


class _Forwarder(logging.Handler):
    def __init__(self, send: Callable[[Logged], bool]) -> None:
        super().__init__()
        self._send = send

    def emit(self, record: logging.LogRecord) -> None:
        try:
            # This sets `message` and `exc_text`.
            self.format(record)
            error = record.exc_info[1] if record.exc_info else None
            is_sent = self._send(Logged(_fields_of(record), None if error is None else failure_of(error)))
        except Exception:
            # Like every handler, this one must not fail the code that logs.
            self.handleError(record)
        else:
            if not is_sent and logging.lastResort is not None:
                logging.lastResort.handle(record)


def _fields_of(record: logging.LogRecord) -> dict[str, Any]:
    """Keeps `msg` and `args` apart if possible, because a filter may redact one of the arguments."""
    fields: dict[str, Any] = _plain(vars(record) | {"exc_info": None})
    # `%d` fails for the text of a `Decimal`.
    with suppress(TypeError, LookupError):
        text = str(fields["msg"])
        if (text % fields["args"] if fields["args"] else text) == record.message:
            return fields
    return fields | {"msg": record.message, "args": None}


@dataclass(frozen=True, slots=True, repr=False)
class _Shown:
    """Takes the place of an object that the parent may be unable to unpickle."""

    text: str
    representation: str

    def __str__(self) -> str:
        return self.text

    def __repr__(self) -> str:
        return self.representation


def _plain(value: Any) -> Any:
    kind = type(value)
    if kind in _PLAIN:
        return value
    if kind is dict:
        return {_plain(name): _plain(each) for name, each in value.items()}
    return kind(map(_plain, value)) if kind in (list, tuple) else _Shown(str(value), repr(value))
