"""What holds for all tests: who runs them, that a slow machine is no failure, and that an operation refuses only with
what it declares."""

import os
import signal
from collections.abc import Iterator
from typing import Any

import pytest
from aiohttp import web
from hypothesis import HealthCheck, settings

from mufakat_server.common import middleware
from mufakat_server.services.api.errors import ALWAYS
from mufakat_server.services.operations.catalogue import OPERATIONS
from tests.cluster.tools import WORKER_VARIABLE

# By default hypothesis fails a test of which one example took 200 ms, or whose examples took a second to be made:
# a machine that stands still for a moment does both.
settings.register_profile("unhurried", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("unhurried")


# Whoever starts the tests in the background (`nohup`, many build servers) lets them ignore these, and so would the
# programs that tests start and end with them. A handler, however little it does, is not inherited.
for _number in (signal.SIGINT, signal.SIGHUP):
    if signal.getsignal(_number) is signal.SIG_IGN:
        signal.signal(_number, lambda *_: None)


def pytest_xdist_auto_num_workers() -> int:
    """One more than there are processors: many tests wait for something most of the time."""
    return (os.cpu_count() or 1) + 1


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Whatever starts nodes measures time, so it runs on one worker, one after the other, and begins first."""
    items.sort(key=lambda item: item.get_closest_marker("cluster") is None)
    for item in items:
        group = "clusters" if item.get_closest_marker("cluster") else str(item.path)
        item.add_marker(pytest.mark.xdist_group(group))


def pytest_runtest_setup(item: pytest.Item) -> None:
    """What starts no nodes lets those that do have the processors."""
    if WORKER_VARIABLE in os.environ and not item.get_closest_marker("cluster") and not os.nice(0):
        os.nice(10)


@pytest.fixture(autouse=True)
def undeclared(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[tuple[str, str]]]:
    """Refusals that an operation gave and its row does not name: there must be none."""
    found: list[tuple[str, str]] = []
    answer = middleware._error_response

    def look(request: web.Request, error: Exception, translate: Any) -> web.Response:
        known = error if isinstance(error, middleware.ApiError) else translate(error)
        resource = request.match_info.route.resource
        operation = OPERATIONS.by_path.get((request.method, resource.canonical if resource is not None else ""))
        if known is not None and operation is not None and known.reason not in (*ALWAYS, *operation.refuses):
            found.append((operation.name, known.reason))
        return answer(request, error, translate)

    monkeypatch.setattr(middleware, "_error_response", look)
    yield found
    assert found == []
