"""What can be said about moves: messages that go from one queue to another. As `commands`, and under its rules."""

from typing import ClassVar, NamedTuple

from msgspec import Struct


class Move(Struct, frozen=True):
    """Begin to move what is ready in a queue now, and no more than that. The leader then says `MoveOn`."""

    OP: ClassVar[str] = "move"
    SINCE: ClassVar[int] = 7
    queue: str
    #: The queue that gets them; empty: each goes back to the one in which it was a dead letter.
    to: str
    #: So many a second at most; 0: as fast as it goes.
    per_second: int
    #: By the wall clock of the node.
    began_ms: int


class Step(NamedTuple):
    """What comes next of one move."""

    move_id: int
    #: So many were moved before. If they are more by now, somebody else has said this already.
    moved: int
    #: So many more at most.
    count_max: int


class MoveOn(Struct, frozen=True):
    """Some moves go on."""

    OP: ClassVar[str] = "move_on"
    SINCE: ClassVar[int] = 7
    #: The fields of a `Step` each.
    steps: tuple[Step, ...]


class CancelMove(Struct, frozen=True):
    """End a move. What was moved stays where it is."""

    OP: ClassVar[str] = "cancel_move"
    SINCE: ClassVar[int] = 7
    move_id: int
