"""The checks of `mufakat doctor`, which find problems in the status that the nodes report.

Each check is a pure function of the responses. A finding states the problem and the fix, and must be
understandable without knowledge of Raft.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any
from urllib.parse import urlsplit

from mufakat_cli.showing import in_bytes, seconds
from mufakat_cli.site import Away, Seat, Told, leader_of, seats_of
from mufakat_cli.version import differing

#: A disk is nearly full if its free space is below both this fraction and this number of bytes.
DISK_FREE_SHARE = 0.1
DISK_FREE_BYTES = 1 << 30
#: A certificate that expires within this time is reported.
CERTIFICATE_SECONDS = 14 * 86_400.0
#: A larger clock difference is reported. The margin allows for the latency of the responses.
CLOCKS_SECONDS = 5.0
#: This many elections of one group within this time are more than a rolling restart causes.
ELECTIONS_MANY = 5
ELECTIONS_SECONDS = 600.0
#: A queue with at least this many dead letters is reported.
DEAD_LETTERS_MANY = 100

#: Advice for a node that is not ready, by a substring of the reason. Empty if the reason already includes advice.
_ADVICE = (
    ("`mufakat ", ""),
    ("correct MUFAKAT_NODE_ID", ""),
    ("free some space", ""),
    ("behind", "It catches up by itself. If the number does not fall, look at its log: `mufakat logs {node}`."),
    ("snapshot", "It goes on by itself. If that takes long, look at its log: `mufakat logs {node}`."),
    ("learner", "Wait until it has caught up."),
)
#: Advice for a group that has lost a majority of its disks.
_RECOVER = (
    "Bring a lost disk back if you can. Otherwise use `mufakat recover` with a remaining disk, or `mufakat restore` "
    "with a backup."
)


@dataclass(frozen=True, slots=True)
class Finding:
    """One problem.

    Attributes:
        what: a sentence that describes the problem.
        advice: how to fix it; empty if `what` already includes advice.
    """

    what: str
    advice: str = ""


def findings_of(
    status: Told,
    elections: Told,
    queues: Iterable[Mapping[str, Any]],
    addresses: Sequence[str],
    groups: Iterable[str],
) -> list[Finding]:
    """Returns all problems, the most serious first.

    Args:
        status, elections: the responses of each node to `node.status` and `node.elections`.
        queues: the rows of `queue.list`.
        addresses: the addresses at which the cluster was reached.
        groups: all Raft groups of the cluster.
    """
    seats = seats_of(status)
    answers = {node: answer for node, answer in status.items() if isinstance(answer, dict)}
    return [
        *chain(
            _silent(seats, groups),
            _leaders(seats),
            _away(status, seats, answers),
            _unheard(answers),
            _not_ready(seats),
            _disks(answers),
            _certificates(answers),
            _alone(seats),
            _authentication(answers, addresses),
            _versions(answers),
            _elections(elections),
            _clocks(elections),
            _dead_letters(queues),
        )
    ]


def _silent(seats: Sequence[Seat], groups: Iterable[str]) -> Iterator[Finding]:
    for group in groups:
        if all(seat.group != group for seat in seats):
            yield Finding(f"`{group}` refuses all requests: none of its nodes answers.", "Start them again.")


def _leaders(seats: Sequence[Seat]) -> Iterator[Finding]:
    # A ready node proves that a majority is running, even if that majority is of an older release and cannot be
    # queried.
    ready = {seat.group for seat in seats if seat.state == "running"}
    for group in dict.fromkeys(seat.group for seat in seats if seat.group not in ready):
        voters = [seat for seat in seats if seat.group == group and seat.member == "voter"]
        away = [seat.node for seat in voters if seat.state == "away"]
        # A node has lost its data if the data is damaged, or if its log is empty while other logs are not. In a new
        # group, all logs are empty.
        has_begun = any(seat.known and seat.known["last_index"] for seat in voters)
        here = [seat for seat in voters if seat.state != "away"]
        lost = [seat.node for seat in here if not seat.known or (has_begun and not seat.known["last_index"])]
        if voters and 2 * (len(here) - len(lost)) <= len(voters):
            count = len(voters)
            why = f"{len(here)} of {count} nodes run, and more than half must"
            if lost:
                why = f"{', '.join(lost)} lost what was stored, and more than half of {count} nodes must have it"
            advice = f"Start {', '.join(away)} again." if away else _RECOVER
            yield Finding(f"`{group}` refuses all requests: {why}.", advice)
        elif leader_of(seats, group) is None:
            what = f"`{group}` has no leader, so it refuses requests."
            yield Finding(what, "An election takes a second. Look again.")


def _away(status: Told, seats: Sequence[Seat], answers: Mapping[str, Mapping[str, Any]]) -> Iterator[Finding]:
    learners = {seat.node for seat in seats if seat.member == "learner"}
    for node, answer in status.items():
        if isinstance(answer, Away):
            advice = f"`mufakat start {node}` starts it, on the host where you ran `mufakat up`."
            if node in learners:
                # The learner may have been added with a wrong address.
                advice = f"Start it. {_move(node, answers)}"
            yield Finding(f"{node} {answer.why}.", advice)


def _unheard(answers: Mapping[str, Mapping[str, Any]]) -> Iterator[Finding]:
    """Finds members that respond to us but not to their leader, for example due to a wrong secret or a firewall."""
    leaders: dict[str, dict[str, str]] = {}
    for leader, answer in answers.items():
        for group, known in answer["groups"].items():
            members = {*known["voters"], *known["learners"]} if known["role_name"] == "leader" else set()
            for node in members & answers.keys() - {leader, *known["connected"]}:
                leaders.setdefault(node, {})[group] = leader
    for node, by_group in sorted(leaders.items()):
        what = f"{node} answers, but not to the leader of {', '.join(f'`{group}`' for group in by_group)}."
        yield Finding(what, f"`mufakat logs {min(by_group.values())}` says why. {_move(node, answers)}")


def _move(node: str, answers: Mapping[str, Mapping[str, Any]]) -> str:
    """Returns the advice for a member that was added with a wrong address."""
    address = next((found for answer in answers.values() if (found := answer["members"].get(node))), "this")
    again = f"`mufakat member remove {node}`, then `mufakat member add {node} HOST:PORT`"
    return f"If {address} is not its address: {again}."


def _not_ready(seats: Sequence[Seat]) -> Iterator[Finding]:
    groups: dict[tuple[str, str], list[str]] = {}
    for seat in seats:
        # A missing leader is already reported by `_leaders`.
        if seat.state == "unready" and leader_of(seats, seat.group) is not None:
            groups.setdefault((seat.node, seat.why), []).append(f"`{seat.group}`")
    for (node, why), named in groups.items():
        advice = next((text for part, text in _ADVICE if part in why), "See `mufakat logs {node}`.")
        yield Finding(f"{node} is not ready for {', '.join(named)}: {why}.", advice.format(node=node))


def _disks(answers: Mapping[str, Mapping[str, Any]]) -> Iterator[Finding]:
    for node, answer in answers.items():
        disk = answer["disk"]
        if disk and disk["free_bytes"] < min(DISK_FREE_SHARE * disk["total_bytes"], DISK_FREE_BYTES):
            what = f"The disk of {node} is nearly full: {in_bytes(disk['free_bytes'])} are left."
            yield Finding(what, f"Free space for {answer['data_dir']}. A node with a full disk refuses changes.")


def _certificates(answers: Mapping[str, Mapping[str, Any]]) -> Iterator[Finding]:
    for node, answer in answers.items():
        # Older releases do not report certificates.
        for served, left_s in answer.get("certificates", {}).items():
            if left_s < CERTIFICATE_SECONDS:
                when = f"ends in {seconds(left_s)}" if left_s > 0 else "has ended"
                what = f"The certificate that {node} shows to {served} {when}."
                yield Finding(what, "Replace the file. The node loads it without a restart.")


def _alone(seats: Sequence[Seat]) -> Iterator[Finding]:
    alone: dict[str, list[str]] = {}
    for group in dict.fromkeys(seat.group for seat in seats):
        voters = [seat.node for seat in seats if seat.group == group and seat.member == "voter"]
        if len(voters) == 1:
            alone.setdefault(voters[0], []).append(f"`{group}`")
    for node, groups in alone.items():
        what = f"{node} alone has {', '.join(groups)}: if its disk is lost, all is lost."
        yield Finding(what, "`mufakat member add` adds nodes. Three nodes survive the loss of one.")


def _authentication(answers: Mapping[str, Mapping[str, Any]], addresses: Sequence[str]) -> Iterator[Finding]:
    open_to_others = [each for each in addresses if not _is_this_machine(each)]
    if open_to_others and any(not answer["authentication"] for answer in answers.values()):
        what = f"Anyone who can reach {open_to_others[0]} may do anything: authentication is off."
        yield Finding(what, "Set MUFAKAT_AUTH_TOKENS on all nodes.")


def _is_this_machine(address: str) -> bool:
    host = urlsplit(address).hostname or ""
    return host in ("localhost", "::1") or host.startswith("127.")


def _versions(answers: Mapping[str, Mapping[str, Any]]) -> Iterator[Finding]:
    if what := differing({node: answer["version"] for node, answer in answers.items()}):
        yield Finding(what, "Upgrade all nodes to the newest release.")


def _elections(elections: Told) -> Iterator[Finding]:
    counts: dict[str, set[int]] = {}
    for answer in [each for each in elections.values() if isinstance(each, dict)]:
        since = answer["now"] - ELECTIONS_SECONDS
        for group, known in answer["groups"].items():
            lately = {each["term"] for each in known["elections"] if each["began_at"] > since}
            counts.setdefault(group, set()).update(lately)
    for group, terms in counts.items():
        if len(terms) >= ELECTIONS_MANY:
            what = f"`{group}` had {len(terms)} elections in the last {seconds(ELECTIONS_SECONDS)}."
            yield Finding(what, "A node or the network is overloaded, or nodes die: `mufakat watch` shows when.")


def _clocks(elections: Told) -> Iterator[Finding]:
    clocks = sorted((answer["now"], node) for node, answer in elections.items() if isinstance(answer, dict))
    if clocks and clocks[-1][0] - clocks[0][0] > CLOCKS_SECONDS:
        (behind_s, behind), (ahead_s, ahead) = clocks[0], clocks[-1]
        what = f"The clock of {ahead} is {seconds(ahead_s - behind_s)} ahead of that of {behind}."
        yield Finding(what, "The cluster works, but times in logs mislead. Synchronize both with a time server.")


def _dead_letters(queues: Iterable[Mapping[str, Any]]) -> Iterator[Finding]:
    for queue in queues:
        if queue["dead"] >= DEAD_LETTERS_MANY:
            name = queue["queue"]
            what = f"The queue `{name}` has {queue['dead']} dead letters: messages that were given up."
            look = f"`mufakat queue peek {name} --state dead` shows them"
            yield Finding(what, f"{look}, and `mufakat queue redrive {name}` puts them back.")
