"""Starts a guard process without reading a file of this package.

A command may wait for weeks before it needs a guard. An upgrade may have moved or changed the guard's file by then.
So the source is read once, and reaches each guard in an environment variable. In an argument, it would fill the
output of `ps`, and would match the patterns of `pkill -f`.
"""

import asyncio
import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from . import guard

_SOURCE = Path(guard.__file__).read_bytes()
_VARIABLE = b"MUFAKAT_GUARD"
#: Removes the variable, so that the command does not inherit it.
_LOADER = f"import os; exec(os.environb.pop({_VARIABLE!r}))"
#: The interpreter outside the virtual environment, which moves with its clone. The guard needs no installed package.
_BASE_PYTHON = os.path.realpath(sys.executable)


def _python() -> str:
    return sys.executable if os.path.exists(sys.executable) else _BASE_PYTHON


async def start_guard(
    arguments: Sequence[object],
    channel: int,
    environ: Mapping[str, str],
    *,
    leads_a_group: bool,
    stdin: int | None = None,
) -> asyncio.subprocess.Process:
    """Starts a guard with these arguments of `guard.main`.

    Args:
        channel: a file descriptor that the guard inherits.
        environ: additional environment variables.
        leads_a_group: the guard gets a new process group. Otherwise it starts in the group of this process.
    """
    added = {os.fsencode(name): os.fsencode(value) for name, value in environ.items()}
    return await asyncio.create_subprocess_exec(
        *(_python(), "-I", "-S", "-c", _LOADER, *map(str, arguments)),
        env={**os.environb, **added, _VARIABLE: _SOURCE},
        stdin=stdin,
        pass_fds=(channel,),
        process_group=0 if leads_a_group else None,
    )
