"""Shows a benchmark's progress and its summary: as a table on a terminal, as lines in a pipe, or as JSON."""

from collections.abc import Mapping
from dataclasses import dataclass
from math import isfinite

import click
from rich.console import Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from ..output import NONE, console, draw, print_json, table, visible
from .tally import Tally
from .workloads.workload import Plan, Workload

#: Maximum number of error messages of one service in the text of the summary.
ERRORS_SHOWN_MAX = 3
_HEADINGS = ("SERVICE", "OPERATIONS", "PER SECOND", "P50 MS", "P99 MS", "MAX MS", "ERRORS")


@dataclass(frozen=True, slots=True)
class Result:
    """The end of one service's load."""

    total: Tally
    #: Planned operations that never started.
    skipped: int
    workload: Workload


class Report:
    def __init__(self, plan: Plan, *, is_json: bool) -> None:
        self._plan = plan
        self._is_json = is_json
        self._live: Live | None = None

    def begin(self) -> None:
        plan = self._plan
        if self._is_json:
            print_json({"event": "start", "prefix": plan.prefix, "services": plan.services}, is_one_of_many=True)
            return
        rate = "" if plan.rate is None else f" and {plan.rate:g} operations per second"
        _say(
            f"Loading {', '.join(plan.services)} for {plan.seconds:g} s, with {plan.clients} clients{rate} each. "
            f"All names begin with `{plan.prefix}`."
        )
        screen = console()
        if screen.is_terminal and not screen.is_dumb_terminal:
            self._live = Live(console=screen, auto_refresh=False, transient=True)
            self._live.start()

    def progress(self, elapsed_s: float, intervals: Mapping[str, Tally], totals: Mapping[str, Tally]) -> None:
        if self._is_json:
            services = {name: _figures(each) for name, each in intervals.items()}
            document = {"event": "progress", "seconds": round(elapsed_s, 3), "services": services}
            print_json(document, is_one_of_many=True)
        elif self._live is not None:
            errors = [_errors_line(name, each) for name, each in totals.items() if each.failures]
            title = f"{elapsed_s:.0f} of {self._plan.seconds:g} s. The last second:"
            self._live.update(Group(Text(title), _table(intervals), *map(Text, errors)), refresh=True)
        else:
            _say(f"{elapsed_s:4.0f} s  " + " | ".join(_line(name, each) for name, each in intervals.items()))

    def close(self) -> None:
        """Removes the live view."""
        if self._live is not None:
            self._live.stop()

    def summary(self, results: Mapping[str, Result], *, problem: str, is_ok: bool) -> None:
        if self._is_json:
            services = {name: _document(each) for name, each in results.items()}
            document = {"event": "summary", "ok": is_ok, "detail": problem or None, "services": services}
            print_json(document, is_one_of_many=True)
            return
        draw("", _table({name: each.total for name, each in results.items()}))
        click.echo()
        for name, result in results.items():
            for sentence in _sentences(result):
                _say(f"{name}: {sentence}")
        if not any(each.workload.leftover() for each in results.values()):
            _say("Nothing is left in the cluster.")


def _say(sentence: str) -> None:
    click.echo(visible(sentence))


def _latencies_ms(tally: Tally) -> list[float | None]:
    """Returns the median, the 99th percentile and the maximum. None means that no such operation has ended."""
    found = (tally.percentile(0.5), tally.percentile(0.99), tally.slowest_s)
    return [round(1000 * each, 3) if each and isfinite(each) else None for each in found]


def _number(value: float | None) -> str:
    return NONE if value is None else f"{value:,.0f}" if value >= 100 or not value else f"{value:.3g}"


def _table(tallies: Mapping[str, Tally]) -> Table:
    rows = [
        (name, f"{each.successes:,}", *map(_number, (each.per_second, *_latencies_ms(each))), f"{each.failures:,}")
        for name, each in tallies.items()
    ]
    made = table(_HEADINGS, rows)
    for column in made.columns[1:]:
        column.justify = "right"
    return made


def _line(name: str, tally: Tally) -> str:
    p50, p99, slowest = map(_number, _latencies_ms(tally))
    return f"{name} {_number(tally.per_second)}/s, p50 {p50} p99 {p99} max {slowest} ms, {tally.failures} errors"


def _errors_line(name: str, total: Tally) -> str:
    return visible(f"{name}: {total.failures:,} errors so far, mostly: {total.commonest_error()}")


def _figures(tally: Tally) -> dict[str, object]:
    return {
        "operations": tally.successes,
        "per_s": round(tally.per_second, 2),
        **dict(zip(("p50_ms", "p99_ms", "max_ms"), _latencies_ms(tally), strict=True)),
        "errors": tally.failures,
    }


def _document(result: Result) -> dict[str, object]:
    checks = result.workload.checks
    return {
        **_figures(result.total),
        "seconds": round(result.total.seconds, 3),
        "error_counts": dict(result.total.errors.most_common()),
        "skipped": result.skipped,
        "acknowledged": checks.acknowledged,
        "verified": result.workload.is_verified,
        "lost": checks.lost,
        "losses": checks.examples,
        "expired": checks.expired,
        "left": result.workload.leftover() or None,
    }


def _sentences(result: Result) -> list[str]:
    workload, checks = result.workload, result.workload.checks
    found = [f"{count:,} x {message}" for message, count in result.total.errors.most_common(ERRORS_SHOWN_MAX)]
    if result.skipped:
        found.append(f"{result.skipped:,} planned operations did not start in time. Raise --clients or lower --rate.")
    if checks.lost:
        found += [f"LOST {checks.lost:,} of {checks.acknowledged:,} acknowledged writes.", *checks.examples]
    elif not workload.is_verified:
        found.append(f"The last of {checks.acknowledged:,} acknowledged writes were NOT VERIFIED.")
    elif checks.expired:
        found.append(f"{checks.expired:,} of {checks.acknowledged:,} acknowledged writes expired or were evicted.")
    elif checks.acknowledged:
        found.append(f"{checks.acknowledged:,} acknowledged writes, none lost. {workload.VERIFIED}")
    if left := workload.leftover():
        found.append(f"Left in the cluster: {left}")
    return found
