"""A pytest plugin whose option `--eager-tasks` gives each event loop `asyncio.eager_task_factory`.

In a simulated cluster, only the application's tasks are eager. Child processes are not affected.
"""

import asyncio
from collections.abc import Iterator

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--eager-tasks", action="store_true", help="start tasks eagerly, as a user's event loop may do")


@pytest.fixture(scope="session", autouse=True)
def _eager_tasks(pytestconfig: pytest.Config) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if pytestconfig.getoption("eager_tasks"):
            _patch_real_loops(patch)
            _patch_simulated_loops(patch)
        yield


def _patch_real_loops(patch: pytest.MonkeyPatch) -> None:
    initialize = asyncio.BaseEventLoop.__init__

    def initialize_eager(loop: asyncio.BaseEventLoop) -> None:
        initialize(loop)
        loop.set_task_factory(asyncio.eager_task_factory)

    patch.setattr(asyncio.BaseEventLoop, "__init__", initialize_eager)


def _patch_simulated_loops(patch: pytest.MonkeyPatch) -> None:
    from mufakat_server.services.simulation.loop import WorldLoop

    create_task = WorldLoop.create_task

    def is_eager(loop: WorldLoop) -> bool:
        return asyncio._get_running_loop() is loop and loop.process.name == "application"

    def create_eager(loop: WorldLoop, work, **options):
        return create_task(loop, work, **{"eager_start": is_eager(loop), **options})

    patch.setattr(WorldLoop, "create_task", create_eager)
    patch.setattr(WorldLoop, "get_task_factory", lambda loop: asyncio.eager_task_factory if is_eager(loop) else None)
