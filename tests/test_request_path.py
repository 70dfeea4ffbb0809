"""A reader can follow a lock request from the socket to the state machine through few modules."""

import sys

import pytest

from bench.calls import REQUESTS, SETTLED_SECONDS, Client
from mufakat_server.services.simulation.world import mufakat_world

pytestmark = pytest.mark.long

MODULES_MAX = 12
#: The request crosses the event loop twice, so its path has three call stacks. These functions end them.
STAGE_ENDS = ("Proposals.add", "RaftCore.propose", "LockMachine._acquire")


def callers(frame):
    """Returns the server modules on the call stack, outermost first."""
    outer = callers(frame.f_back) if frame.f_back else []
    name = frame.f_globals["__name__"]
    is_server = name.startswith("mufakat_server.") and ".simulation." not in name
    return [*outer, name.removeprefix("mufakat_server.")] if is_server else outer


def test_a_lock_request_passes_through_at_most_twelve_modules():
    """Counts the modules that pass the request on. Helpers that only return a value, such as parsers, do not
    count."""
    stacks = {}
    with mufakat_world(seed=1, groups=("lock",)) as world:
        world.sleep(SETTLED_SECONDS)
        leader = world.leader("lock")
        client = Client(world, leader.host.address)

        def on_event(frame, event, _):
            if event == "call" and world.loop.process is leader.process and frame.f_code.co_qualname in STAGE_ENDS:
                stacks.setdefault(frame.f_code.co_qualname, callers(frame))

        request = client.process.start(client.ask(*REQUESTS["lock acquire"]), "request")
        sys.setprofile(on_event)
        try:
            world.loop.run_while(lambda: not request.done(), 10_000_000)
        finally:
            sys.setprofile(None)
        request.result()

    path = list(dict.fromkeys(module for end in STAGE_ENDS for module in stacks[end]))
    print(f"{len(path)} modules:", " -> ".join(path))
    assert len(path) <= MODULES_MAX, path
