"""Planted bugs in the verdicts of sickness: they harm a cluster that would have been fine."""

from tests.simulation.planted import HEALTH, Bug

BUGS = (
    Bug(
        "successor_cuts_off_a_member",
        "raft.health.forecast:Forecast.is_harmless",
        "is_calm and successor in reachable and not _is_slower(after_ms, before_ms)",
        "True",
        group=HEALTH,
        symptom="a sick leader hands over to a node that cannot reach the third one",
        also=(("raft.health.succession:Succession._watch", "elif replica.leads or", "elif True or"),),
    ),
    Bug(
        "broken_link_counts_as_fast",
        "raft.health.figures:Series.end_second",
        "if self._samples else None",
        "if self._samples else _Second(0, 0, 0)",
        group=HEALTH,
        symptom="a link without samples takes 0 ms, so a healthy leader looks slow",
    ),
    Bug(
        "harmful_transfer_stays",
        "raft.health.succession:Succession._watch",
        "elif replica.leads or",
        "elif True or",
        group=HEALTH,
        symptom="a link of the successor breaks or fills up after the transfer",
    ),
    Bug(
        "verdict_follows_the_load",
        "raft.health.monitor:Monitor._without_those_of_the_load",
        "each.cause in doubted",
        "False",
        group=HEALTH,
        symptom="each leader of equal nodes becomes sick in turn",
    ),
)
