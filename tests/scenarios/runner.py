"""Runs scenario files, which have commands and expected traces (see README.md). Command `x` is `Scenario.do_x`."""

from collections.abc import Callable
from pathlib import Path

from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.raft.core.membership import changed
from mufakat_server.raft.core.messages import Message
from mufakat_server.raft.core.types import Configuration, HardState, SnapshotMeta
from tests.raft.core.cluster import Chosen, Cluster
from tests.raft.core.replica import Disk, Replica, entries
from tests.raft.core.trace_format import format_message, kind_of


def rewrite(path: Path) -> str:
    """Runs a scenario and returns its text with the traces that the commands produce now."""
    scenario, lines = Scenario(), []
    for number, line in enumerate(path.read_text("utf-8").splitlines(), 1):
        if line.startswith("  "):
            continue
        assert not line or line[:2] in ("$ ", "# "), f"line {number}: neither command, trace nor comment"
        lines.append(line)
        if line.startswith("$ "):
            lines.extend("  " + told for told in scenario.run(line[2:].strip()))
    return "\n".join(lines) + "\n"


class Scenario:
    def __init__(self) -> None:
        self.cluster = Cluster(Configuration())

    def run(self, command: str) -> list[str]:
        """Runs one command and returns its trace."""
        words = command.split()
        quiet = words[0] == "quietly"
        if quiet:
            del words[0]
        do: Callable[..., None] = getattr(self, "do_" + words[0].replace("-", "_"))
        do(*words[1:])
        trace = self.cluster.take_trace()
        return [] if quiet else trace

    # Cluster setup

    def do_nodes(self, *words: str) -> None:
        options = dict(word.split("=") for word in words if "=" in word)
        ids = [word for word in words if "=" not in word]
        voters, learners = ids, []
        if "learners" in ids:
            at = ids.index("learners")
            voters, learners = ids[:at], ids[at + 1 :]
        config = {name: int(value) for name, value in options.items()}
        self.cluster = Cluster(Configuration(tuple(voters), tuple(learners)), **config)

    def do_disk(self, id: str, *words: str) -> None:
        given = dict(word.split("=") for word in words)
        cluster = self.cluster
        snapshot = None
        if "snapshot" in given:
            index, term = map(int, given["snapshot"].split("/"))
            snapshot = SnapshotMeta(index, term, 0, cluster.configuration)
        terms = [int(term) for term in given.get("log", "").split(",") if term]
        log = entries(*terms, first=1 + (snapshot.index if snapshot else 0))
        disk = Disk(HardState(int(given.get("term", 0)), given.get("vote", "")), log, snapshot)
        cluster.add(id, cluster.configuration, disk)

    def do_join(self, id: str) -> None:
        self.cluster.add(id, Configuration())

    # Time

    def do_timeout(self, id: str) -> None:
        self.cluster.at(id, Replica.time_out)

    def do_tick(self, id: str, milliseconds: str) -> None:
        self.cluster.at(id, Replica.run_ms, int(milliseconds))

    def do_run(self, milliseconds: str) -> None:
        self.cluster.run(int(milliseconds))

    def do_resign(self, id: str) -> None:
        self.cluster.at(id, Replica.step_down)

    def do_stall(self, id: str, milliseconds: str) -> None:
        self.cluster.at(id, Replica.stall, int(milliseconds))

    # The network

    def do_deliver(self, *words: str) -> None:
        chosen, count = _choose(words)
        self.cluster.deliver(chosen, count)

    def do_settle(self, *words: str) -> None:
        chosen, _ = _choose(words)
        self.cluster.settle(chosen)

    def do_drop(self, *words: str) -> None:
        chosen, count = _choose(words)
        self.cluster.drop(chosen, count)

    def do_duplicate(self, *words: str) -> None:
        self.cluster.duplicate(_choose(words)[0])

    def do_flying(self) -> None:
        for message in self.cluster.flying:
            self.cluster.tell(format_message(message))

    def do_cut(self, *words: str) -> None:
        self.cluster.cuts |= self._links(words)

    def do_heal(self, *words: str) -> None:
        self.cluster.cuts = self.cluster.cuts - self._links(words) if words else set()

    def do_lost(self, id: str, peer: str) -> None:
        self.cluster.at(id, Replica.lose, peer)

    def _links(self, words: tuple[str, ...]) -> set[tuple[str, str]]:
        if len(words) == 1 and "->" in words[0]:
            one, other = words[0].split("->")
            return {(one, other)}
        if len(words) == 1:
            others = [id for id in self.cluster.nodes if id != words[0]]
            return {pair for other in others for pair in ((words[0], other), (other, words[0]))}
        one, other = words
        return {(one, other), (other, one)}

    # Client and operator requests

    def do_propose(self, id: str, *commands: str) -> None:
        self._ask(id, Replica.propose, *(command.encode() for command in commands))

    def do_read(self, id: str, context: str) -> None:
        self.cluster.at(id, Replica.read, int(context))

    def do_transfer(self, id: str, to: str) -> None:
        def transfer(node: Replica) -> None:
            if not node.transfer(to):
                self.cluster.tell(f"{id}: no transfer")

        self.cluster.at(id, transfer)

    def do_members(self, id: str, change: str, server: str) -> None:
        self._ask(id, lambda node: node.configure(changed(node.core.configuration, **{change: server})))

    def _ask(self, id: str, action: Callable[..., object], *arguments: object) -> None:
        try:
            self.cluster.at(id, action, *arguments)
        except ProposalRefused as refusal:
            self.cluster.tell(f"{id}: refused, {type(refusal).__name__}")

    # Disks and power

    def do_hold(self, id: str) -> None:
        self.cluster.nodes[id].disk_holds = True

    def do_sync(self, id: str, count: str = "") -> None:
        def sync(node: Replica) -> None:
            node.disk_holds = bool(count)
            node.sync(int(count) if count else None)

        self.cluster.at(id, sync)

    def do_crash(self, id: str) -> None:
        self.cluster.crash(id)

    def do_restart(self, id: str) -> None:
        self.cluster.restart(id)

    def do_compact(self, id: str, retain: str = "0") -> None:
        self.cluster.at(id, lambda node: node.take_snapshot(retain=int(retain)))

    # Inspection

    def do_show(self, *ids: str) -> None:
        for id in ids or self.cluster.up:
            for line in self.cluster.show(id):
                self.cluster.tell(line)


def _choose(words: tuple[str, ...]) -> tuple[Chosen, int | None]:
    """Parses message filters: a link (`a->b`, `a->`, `->b`), a message kind, or a maximum number of messages."""
    links = [word.split("->") for word in words if "->" in word]
    count = next((int(word) for word in words if word.isdigit()), None)
    kinds = {word for word in words if "->" not in word and not word.isdigit()}

    def chosen(message: Message) -> bool:
        by_link = not links or any(sender in ("", message.sender) and to in ("", message.to) for sender, to in links)
        return by_link and (not kinds or kind_of(message) in kinds)

    return chosen, count
