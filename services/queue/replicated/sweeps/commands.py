"""Log commands that run a sweep to its end. The rules of `Command` apply."""

from typing import Any, ClassVar, Literal

from msgspec import convert
from msgspec.structs import astuple, replace

from mufakat_server.services.base.replicated.command import Command, CommandResult, Description
from mufakat_server.services.base.replicated.subjects import numbered

from ..model.commands import ChangeDelay, Delete, Purge, Redrive
from ..model.results import SweepResult

#: One step of a sweep.
SweepStep = Purge | Delete | Redrive | ChangeDelay

#: The field of each step's result that counts its messages.
CountField = Literal["purged", "moved", "changed"]
COUNTED: dict[type[SweepStep], CountField] = {
    Purge: "purged",
    Delete: "purged",
    Redrive: "moved",
    ChangeDelay: "changed",
}
_BY_OP = {each.OP: each for each in COUNTED}


class StartSweep(Command[SweepResult], frozen=True):
    """Runs the first step of a sweep. If more steps are needed, records the sweep and returns its `sweep_id`."""

    OP = "start_sweep"
    # The log shows the description of the first step instead.
    DESCRIPTION = Description("queue.sweep")
    SINCE = 9
    FIELDS_SINCE: ClassVar = {"as_of": 22}
    #: The `OP` and the fields of the first step.
    op: str
    fields: tuple[Any, ...]
    #: The fields of a `Mark`. If not empty, the sweep affects only the messages that were in their state then.
    as_of: tuple[int, ...] = ()


class ContinueSweep(Command[CommandResult], frozen=True):
    """Runs the next step of a recorded sweep, unless it has ended. Any node can propose this at any time."""

    OP = "continue_sweep"
    DESCRIPTION = Description("queue.continue", "sweep_id", numbered("sweep"))
    SINCE = 9
    sweep_id: int


def step_of(op: str, fields: tuple[Any, ...]) -> SweepStep:
    kind = _BY_OP[op]
    return convert(dict(zip(kind.__struct_fields__, fields, strict=False)), kind)


def group_of(step: SweepStep) -> str:
    """Returns the only message group that the step affects, or "" if it affects the whole queue."""
    return step.group if isinstance(step, Purge | Redrive) else ""


def fields_of(step: SweepStep) -> tuple[Any, ...]:
    """The inverse of `step_of`. Omits an empty `group`, so that all releases store a sweep in the same form."""
    return astuple(step)[:-1] if isinstance(step, Purge | Redrive) and not step.group else astuple(step)


def step_after(step: SweepStep, result: SweepResult) -> SweepStep:
    """Returns the step that continues where `step` has stopped with `result`."""
    return replace(step, before_id=result.get("before_id", 0), after_id=result.get("after_id", 0))
