"""Elections with known true times, for the timelines of the web page and of `mufakat watch`."""

from collections.abc import Iterator, Sequence
from itertools import product
from typing import Any, NamedTuple

#: The Unix time of the old leader's last message.
START_SECONDS = 1_800_000_000


def record(heard_ms: int | None, steps: str, resumed_ms: int | None = None) -> dict[str, Any]:
    """Returns a record of `/elections`. Each step is written as "TRUE_TIME_MS NAME NODE TERM"."""
    parsed = [(int(at), name, node, int(term)) for at, name, node, term in map(str.split, steps.split(","))]
    (began_ms, first, previous, _), (_, last, leader, term) = parsed[0], parsed[-1]
    return {
        "term": term,
        "leader": leader if last in ("elected", "committed") else None,
        "previous_leader": previous if first in ("leader_lost", "transfer") else None,
        "began_at": START_SECONDS + began_ms / 1000,
        "silence_ms": None if heard_ms is None else began_ms - heard_ms,
        "over": last == "committed",
        "steps": [
            {"step": name, "after_ms": at - began_ms, "node": of, "term": of_term} for at, name, of, of_term in parsed
        ],
        "resumed_after_ms": None if resumed_ms is None else resumed_ms - began_ms,
    }


class Case(NamedTuple):
    """In each case, `b` commits its first entry 100 ms after the last message of `a`."""

    records: dict[str, dict[str, Any]]
    voter_count: int = 3
    #: The time from that message until writes resumed, if the records tell it.
    pause_ms: int | None = None

    def clock_errors_ms(self) -> Iterator[dict[str, int]]:
        for errors in product((-5_000, -7, 0, 85, 3_000), repeat=len(self.records)):
            yield dict(zip(self.records, errors, strict=True))


_WINNER = record(0, "30 leader_lost a 1, 60 pre_vote b 1, 70 vote b 2, 85 elected b 2, 100 committed b 2")
_VOTER = record(0, "31 leader_lost a 1, 75 vote b 2, 90 elected b 2, 104 committed b 2")
_KILL = {"c": _VOTER, "b": _WINNER}
_WAITING_VOTER = {**_VOTER, "resumed_after_ms": 704 - 31}

CASES = {
    "kill": Case(_KILL),
    "read lease": Case({"c": _WAITING_VOTER, "b": {**_WINNER, "resumed_after_ms": 717 - 30}}, pause_ms=717),
    "winner has not resumed": Case({"c": _WAITING_VOTER, "b": _WINNER}, pause_ms=700),
    "winner is dead, and the old leader was frozen": Case({
        "c": _WAITING_VOTER, "b": _WINNER,
        "a": record(None, "9000 leader_lost a 1, 9000 elected b 2, 9001 committed b 2", 9001)}, pause_ms=700),
    "equal times": Case(dict.fromkeys(
        "cb", record(0, "100 leader_lost a 1, 100 vote b 2, 100 elected b 2, 100 committed b 2"))),
    "five voters": Case({**_KILL, "d": _VOTER, "e": record(0, "9 leader_lost a 1, 95 elected b 2")}, 5),
    "split vote": Case({
        "d": record(0, "9 leader_lost a 1, 22 vote c 2, 75 vote b 3, 90 elected b 3, 104 committed b 3"),
        "c": record(0, "9 leader_lost a 1, 20 vote c 2, 76 vote b 3, 91 elected b 3, 105 committed b 3"),
        "b": record(0, "9 leader_lost a 1, 20 vote b 2, 70 vote b 3, 85 elected b 3, 100 committed b 3"),
    }, 5),
    "transfer": Case({
        "a": record(None, "20 transfer a 1, 20 vote b 2, 60 elected b 2, 102 committed b 2"),
        "b": record(None, "0 transfer a 1, 0 vote b 2, 50 elected b 2, 100 committed b 2"),
    }),
    "voter was cut off": Case({
        **_KILL, "c": record(-60_000, "-59500 leader_lost a 1, 75 vote b 2, 90 elected b 2, 104 committed b 2")}),
    "old leader was frozen": Case({
        **_KILL, "a": record(None, "9000 leader_lost a 1, 9000 elected b 2, 9001 committed b 2")}),
    "follower was frozen": Case({
        **_KILL, "d": _VOTER, "e": record(9_000, "9001 leader_lost a 1, 9002 elected b 2, 9003 committed b 2")}, 5),
    "new leader is lost later": Case({"a": record(9_000, "9030 leader_lost b 2, 9060 pre_vote a 2"), **_KILL}),
}  # fmt: skip

#: The reports of `c` about two elections in a row, and whether the second one continues the pause of the first.
_SECOND = record(500, "530 leader_lost b 2, 570 vote c 3, 585 elected c 3, 600 committed c 3", 1_300)
TWO_KILLS = [([_VOTER, _SECOND], True), ([{**_VOTER, "resumed_after_ms": 80}, _SECOND], False)]

#: Round trips as (sent, the node's time, received), each with the offset that is estimated after it. The true offset
#: is 5,000, until the node's clock is set before the last one.
ROUND_TRIPS = [
    ((10_000, 5_002, 10_400), 5_198),
    ((11_000, 6_300, 11_302), 5_000),
    ((12_000, 7_010, 12_900), 5_000),
    ((13_000, 13_005, 13_010), 0),
]


def impossible_steps(steps: Sequence[tuple[float, str, str, str]], voter_count: int) -> list[str]:
    """Replays a timeline of (time, reporting node, step, subject). Returns the steps that Raft does not allow."""
    found = []
    for index, (at, by, name, of) in enumerate(steps):
        did = {
            wanted: {each[1] for each in steps[:index] if each[2:] == (wanted, of)}
            for wanted in ("vote", "elected", "committed")
        }
        if by != of:
            is_possible = name not in did or of in did[name]
        else:
            needed = {"elected": "vote", "committed": "elected"}.get(name)
            is_possible = needed is None or len(did[needed]) > voter_count / 2
        if not is_possible or (index and at < steps[index - 1][0]):
            found.append(f"{at}: {by} {name} {of}")
    return found
