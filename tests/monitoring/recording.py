"""Records the metrics of simulated nodes, and evaluates the shipped alert rules on them with `promtool`.

    with recorded("lock") as (world, alerts):
        world.nodes["n2"].kill()
        alerts.after(1)                                     # nothing fires in the first minute
        alerts.after(2, alert("NodeDown", instance="n2"))   # two minutes later, only this alert fires

The nodes run the server's code on a simulated clock, so the rules keep their thresholds and durations. The
expectations are checked when the context ends.
"""

import asyncio
import json
import re
import shutil
import subprocess
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import aiohttp
import pytest
from prometheus_client.parser import text_string_to_metric_families

from docker.monitoring.server import FOLDER, USUAL_INTERVAL
from mufakat_server.services.simulation.world import World, mufakat_world
from tests.helpers import code_blocks

RULES = FOLDER / "alerts.yml"
#: Other metrics are not recorded, because they would only slow down `promtool`.
WORDS_IN_RULES = set(re.findall(r"\w+", RULES.read_text("utf-8")))
INTERVAL_SECONDS = int(USUAL_INTERVAL.removesuffix("s"))
#: The default of Prometheus.
SCRAPE_TIMEOUT = aiohttp.ClientTimeout(total=10)
FIRING = 'ALERTS{alertstate="firing"}'
needs_prometheus = pytest.mark.skipif(shutil.which("prometheus") is None, reason="`prometheus` is not installed")
#: An idle host needs only a few seconds.
PATIENCE_SECONDS = 60.0


def documented_queries() -> list[str]:
    (block,) = code_blocks("operate/monitoring.md", "promql")
    return [line for line in block.splitlines() if line and not line.startswith("#")]


def promtool(*arguments: str | Path) -> None:
    assert shutil.which("promtool"), "`promtool` is not installed; Debian has it in the package prometheus"
    done = subprocess.run(["promtool", *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def alert(name: str, **labels: str) -> str:
    """Describes an alert by its name without the prefix, and by all labels except `job` and `severity`."""
    return _in_braces({"alertname": f"Mufakat{name}", "cluster": "test", **labels})


def _in_braces(labels: Mapping[str, str]) -> str:
    return "{" + ", ".join(f"{name}={json.dumps(value)}" for name, value in labels.items() if value) + "}"


class Recording:
    """Scrapes all nodes as Prometheus does, and collects the expected alerts."""

    def __init__(self, world: World) -> None:
        #: The name of the scrape job.
        self.job = "mufakat"
        self._world = world
        #: Series -> number of the scrape -> value.
        self._samples: defaultdict[str, dict[int, float]] = defaultdict(dict)
        self._scrapes = 0
        self._checks: list[dict[str, Any]] = []
        #: The time and the alerts of the last expectation.
        self._checked_seconds = 0
        self._firing: tuple[str, ...] = ()
        self._scraper = world.new_client("prometheus").start(self._scrape_forever(), "scrape")

    def after(self, minutes: float, *firing: str) -> None:
        """Advances the time, and expects that exactly the alerts `firing` then fire.

        Between the previous call and this one, only the alerts of these two calls may fire.
        """
        self._world.sleep(minutes * 60)
        now_seconds = self._scrapes * INTERVAL_SECONDS
        meanwhile = f"count_over_time({FIRING}[{now_seconds - self._checked_seconds + 1}s])"
        for query, expected in ((FIRING, firing), (meanwhile, {*self._firing, *firing})):
            self._checks.append(
                {
                    "expr": f"count without (alertstate, job, severity) ({query})",
                    "eval_time": f"{now_seconds}s",
                    "exp_samples": [{"labels": each, "value": 1} for each in expected],
                }
            )
        self._checked_seconds, self._firing = now_seconds, firing

    def check(self) -> None:
        """Evaluates the rules. Raises `AssertionError` if the alerts differ from the expectations."""
        assert not self._scraper.done(), self._scraper.exception()
        test = {
            "interval": f"{INTERVAL_SECONDS * 1000 // 2}ms",
            "input_series": [{"series": each, "values": self._values(each)} for each in self._samples],
            "promql_expr_test": self._checks,
        }
        with TemporaryDirectory() as folder:
            path = Path(folder) / "recording.yml"
            # JSON is valid YAML.
            text = json.dumps({"rule_files": [str(RULES)], "evaluation_interval": USUAL_INTERVAL, "tests": [test]})
            path.write_text(text, "utf-8")
            promtool("test", "rules", path)

    def _values(self, series: str) -> str:
        """Prometheus marks a series as stale if a scrape lacks it. Each `_` skips half an interval, because a real
        scrape does not coincide with an evaluation, and so never lies on the edge of a range."""
        return " ".join(f"_ {self._samples[series].get(scrape, 'stale')}" for scrape in range(self._scrapes))

    async def _scrape_forever(self) -> None:
        async with aiohttp.ClientSession(timeout=SCRAPE_TIMEOUT) as session:
            while True:
                scrapes = [self._scrape(session, node) for node in self._world.nodes]
                await asyncio.gather(asyncio.sleep(INTERVAL_SECONDS), *scrapes)
                self._scrapes += 1

    async def _scrape(self, session: aiohttp.ClientSession, node: str) -> None:
        try:
            async with session.get(f"{self._world.url(node)}/metrics", raise_for_status=True) as response:
                text = await response.text() + "up 1\n"
        except aiohttp.ClientError, TimeoutError:
            text = "up 0\n"
        used = [line for line in text.splitlines() if re.split("[{ ]", line, maxsplit=1)[0] in WORDS_IN_RULES]
        target = {"job": self.job, "cluster": "test", "instance": node}
        for family in text_string_to_metric_families("\n".join(used)):
            for sample in family.samples:
                self._samples[sample.name + _in_braces(sample.labels | target)][self._scrapes] = sample.value


@contextmanager
def recording_of(world: World) -> Iterator[Recording]:
    """Starts to scrape a running cluster, and checks the expected alerts on exit."""
    recording = Recording(world)
    yield recording
    assert world.failures == []
    recording.check()


@contextmanager
def recorded(*groups: str, nodes: int = 3, **settings: str) -> Iterator[tuple[World, Recording]]:
    """Yields a new cluster that has been scraped for a minute, in which no alert may fire."""
    with mufakat_world(groups=groups, nodes=nodes, settings=settings) as world, recording_of(world) as recording:
        recording.after(1)
        yield world, recording
