"""Runs a real node that simulates the next release if a file named `next` exists next to its data directory.

The simulated release supports one more log version, and adds an operation that needs this version. Tests start this
module instead of `mufakat serve`.
"""

import os
import sys
from dataclasses import replace
from pathlib import Path

from msgspec import Struct

from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import WRITE
from mufakat_server.services.base.api.operation import post
from mufakat_server.services.lock.operations import lock
from tests.services.releases import NEXT, NextLockMachine, Take


class TakeBody(Struct, forbid_unknown_fields=True):
    key: str


class Taken(Answer):
    """The lock was free and has been acquired."""

    token: int


async def take(call: Call, body: TakeBody) -> Taken:
    """Acquires a lock that never expires."""
    return Taken(token=(await call.replicate(Take(body.key)))["token"])


def upgrade() -> None:
    """Patches this process into the next release. Must run before the table of operations is built."""
    lock.answers("lock.take", post("/lock/take"), refuses=WRITE, example={"key": "A"})(take)
    from mufakat_server.services import app
    from mufakat_server.services.operations import catalogue

    app.KNOWN = NEXT
    catalogue.SERVICES["lock"] = replace(catalogue.SERVICES["lock"], machine=NextLockMachine)


if __name__ == "__main__":
    if (Path(os.environ["MUFAKAT_DATA_DIR"]).parent / "next").exists():
        upgrade()
    from mufakat_server.services.cli.main import main

    sys.exit(main(["serve"]))
