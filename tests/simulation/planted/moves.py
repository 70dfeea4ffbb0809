"""Planted bugs in moving messages between queues: a move stalls, or the nodes disagree about its progress."""

from tests.simulation.planted import Bug

_REINSTATED = "MoveRecord(Move(*said), *fields)"

BUGS = (
    Bug(
        "restored_move_begins_anew",
        "services.queue.replicated.moves.state:Moves.restore",
        _REINSTATED,
        "MoveRecord(Move(*said), *fields[:2])",
        group="queue",
        symptom="a node that has a move from a snapshot does not know how far it came",
    ),
    Bug(
        "move_ends_its_leader",
        "services.queue.local.leader.moves:carry_out_moves",
        "suppress(RaftError)",
        "suppress(ZeroDivisionError)",
        group="queue",
        symptom="a leader that cannot write down the step of a move never goes on",
    ),
)
