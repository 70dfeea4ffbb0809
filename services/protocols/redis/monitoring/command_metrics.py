"""Records the outcome and the duration of Redis commands in the metrics."""

from collections import Counter
from collections.abc import Iterable

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.telemetry.metric_families import Histogram, Row
from mufakat_server.common.telemetry.metrics import Metrics, RequestKind
from mufakat_server.services.cache import GROUP

from ..resp.errors import CODES, WrongArity, code_of
from ..resp.replies import RedisError, Unavailable
from ..table import COMMANDS

#: The HTTP status that corresponds to an error code. All other codes mean a mistake of the client.
_STATUSES = {"TRYAGAIN": 429, "OOM": 429}
#: After an error with such a code, the command has not run. `INFO` counts it as rejected instead of failed.
_NOT_RUN = ("LOADING", "NOAUTH", "NOPERM", "OOM", "READONLY", "TRYAGAIN")

#: `(counter, owner)` -> number. The owner is a command name, an error code, or "" for the whole node.
Totals = Counter[tuple[str, str]]


class CommandCounts:
    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics
        self._done: dict[str, Histogram] = {}
        #: The totals that `_done` lacks.
        self._others: Totals = Counter()
        metrics.redis_commands_total.watch(self._done_rows)

    def done(self, name: str) -> Histogram:
        """Returns the histogram in which the caller records the successful commands with this name."""
        histogram = self._done.get(name)
        if histogram is None:
            histogram = self._done[name] = self._metrics.requests[_kind_of(name), 200]
        return histogram

    def replied(self, name: str, reply: object, seconds: float) -> None:
        if type(reply) is Unavailable:
            self._count(name, "ok", 503, seconds)
            self._count_call(name, seconds)
        else:
            self.done(name).observe(seconds)

    def rejected(self, name: str, error: ApiError | RedisError, seconds: float) -> None:
        if isinstance(error, ApiError):
            code, status = CODES[error.reason], error.status
        else:
            code = code_of(error)
            status = _STATUSES.get(code, 400)
        self._count(name, code, status, seconds)
        self._others.update([("errors", code), ("total_error_replies", "")])
        if name == "unknown":
            return
        if code in _NOT_RUN or isinstance(error, WrongArity):
            self._others["rejected_calls", name] += 1
        else:
            self._others["failed_calls", name] += 1
            self._count_call(name, seconds)

    def waited(self, name: str, seconds: float) -> None:
        """Excludes the time that a blocking command has waited for data from its duration in `INFO`."""
        self._others["usec", name] -= int(seconds * 1e6)

    def count(self) -> int:
        """Returns the number of commands that have run."""
        return self._others["total_commands_processed", ""] + sum(sum(each.counts) for each in self._done.values())

    def totals(self) -> Totals:
        totals = self._others.copy()
        totals["total_commands_processed", ""] = self.count()
        for name, histogram in self._done.items():
            totals["calls", name] += sum(histogram.counts)
            totals["usec", name] += round(histogram.sum * 1e6)
        return totals

    def _count_call(self, name: str, seconds: float) -> None:
        self._others.update([("calls", name), ("total_commands_processed", "")])
        self._others["usec", name] += round(seconds * 1e6)

    def _count(self, name: str, code: str, status: int, seconds: float) -> None:
        self._metrics.redis_commands_total.labels(name, code).add()
        self._metrics.requests[_kind_of(name), status].observe(seconds)

    def _done_rows(self) -> Iterable[Row]:
        return [((name, "ok"), sum(histogram.counts)) for name, histogram in self._done.items()]


def _kind_of(name: str) -> RequestKind:
    command = COMMANDS.get(name.upper().encode())
    # A command that runs on the session may block, as `XREAD` does. Waiting is not latency.
    is_read = command is not None and command.is_read and command.on_session is None
    return RequestKind(f"redis.{name}", GROUP, is_read)
