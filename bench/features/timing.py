"""The process that times the features, with the library of one checkout. It prints a line of JSON for each input."""

import asyncio
import faulthandler
import json
import os
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Any

import mufakat.sync

from .feature import Case, Feature, Way, result_of
from .interfaces import CALL_SECONDS_MAX, Command, Interface, connect_all, in_thread
from .table import COMMAND, FEATURES, Row

#: In each round, an interface repeats the work for this long, including the preparation and the check.
TURN_SECONDS = 0.04
#: A blocking client opens its own sockets after some calls.
WARM_UP_CALLS = 50


class WrongResult(Exception):
    """An interface has not done the work."""


class Timer:
    def __init__(self, url: str, redis_port: int, programs: Path) -> None:
        self._loop = asyncio.new_event_loop()
        in_thread(self._loop.run_forever)
        self._control = mufakat.sync.connect(url)
        self.interfaces = connect_all(self._loop, url, redis_port, programs)
        self._command: Command = self.interfaces[COMMAND].client
        for _ in range(WARM_UP_CALLS):
            self.interfaces["blocking"].client.cache().get("absent")

    def rows(self, feature: Feature, size: int, rounds: int, without: list[str]) -> Iterator[Row]:
        """Runs the interfaces in turns, so that a slow moment of the host hits all of them."""
        shared = self._case(feature, size) if feature.is_read else None
        ways = {name: getattr(feature, each.way) for name, each in self.interfaces.items() if name not in without}
        ways = {name: way for name, way in ways.items() if way}
        times: dict[str, list[float]] = defaultdict(list)
        errors, starts_s = {}, []
        for name in [*ways] * rounds:
            until_s = perf_counter() + TURN_SECONDS
            while name not in errors and perf_counter() < until_s:
                faulthandler.dump_traceback_later(CALL_SECONDS_MAX, exit=True)
                starts = self._command.starts
                try:
                    case = shared or self._case(feature, size)
                    times[name].append(self._run(feature, self.interfaces[name], ways[name], case))
                except Exception as error:
                    errors[name] = repr(error)[:300]
                if starts := self._command.starts - starts:
                    began_s = perf_counter()
                    self._command.baseline()
                    starts_s.append(starts * (perf_counter() - began_s))
        for name in ways:
            start_s = median(starts_s or [0.0]) if name == COMMAND else 0.0
            label = f"{size:,} {feature.sizes.unit}"
            yield Row(feature.name, label, name, median(times[name] or [0.0]), start_s, errors.get(name, ""))

    def _case(self, feature: Feature, size: int) -> Case:
        case = Case(size, lambda operation, **body: self._control.ask(operation, body, changes=False))
        case.prepared = feature.prepare and feature.prepare(case)
        return case

    def _run(self, feature: Feature, interface: Interface, way: Way, case: Case) -> float:
        async def timed() -> tuple[Any, float]:
            began_s = perf_counter()
            return await result_of(way(interface.client, case)), perf_counter() - began_s

        # This also builds the larger inputs of the case, before the time starts.
        expected = feature.expected(case)
        if interface.is_async:
            result, seconds = asyncio.run_coroutine_threadsafe(timed(), self._loop).result()
        else:
            try:
                timed().send(None)
            except StopIteration as stop:
                result, seconds = stop.value
        if (found := feature.effect(case) if feature.effect else result) != expected:
            raise WrongResult(f"{found!r:.100} instead of {expected!r:.100}")
        return seconds


def main(
    url: str, redis_port: int, programs: str, rounds: int, without: list[str], inputs: list[tuple[str, int]]
) -> None:
    timer, features = Timer(url, redis_port, Path(programs)), {each.name: each for each in FEATURES}
    for name, size in inputs:
        print(json.dumps([*timer.rows(features[name], size, rounds, without)]), flush=True)
    # The workers have no common way to stop, and the cluster is deleted anyway.
    os._exit(0)


if __name__ == "__main__":
    main(*json.loads(sys.argv[1]))
