"""Planted bugs in moving messages between queues: a move stalls, or the nodes disagree about its progress."""

from tests.simulation.planted import Planted

_REINSTATED = "MoveRecord(Move(*said), *fields)"

PLANTED = [
    Planted(
        "restored_move_begins_anew",
        "a node that has a move from a snapshot does not know how far it came",
        "queue",
        (("services.queue.moves.state:Moves.restore", _REINSTATED, "MoveRecord(Move(*said), *fields[:2])"),),
    ),
    Planted(
        "move_ends_its_leader",
        "a leader that cannot write down the step of a move never goes on",
        "queue",
        (("services.queue.moves.runner:carry_out_moves", "suppress(RaftError)", "suppress(ZeroDivisionError)"),),
    ),
]
