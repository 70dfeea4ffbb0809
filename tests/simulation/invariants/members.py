"""Invariants of membership changes."""

from mufakat_server.raft.core.membership import decode_configuration
from mufakat_server.raft.core.types import Configuration, Entry, EntryKind, Index, Role, Term
from tests.simulation.invariants.observer import Observer
from tests.simulation.invariants.replica import Replica


class ConfigurationAfterNoop(Observer):
    """A leader appends a configuration only after it has committed an entry of its own term. This rule fixes the
    bug in single-server membership changes that was found in 2015. The first entry of a group changes no member."""

    section = "thesis 4.1, known bug 82"

    def on_log(self, node: Replica, first: Index, entries: list[Entry], replaced: int) -> None:
        core = node.core
        if core.state.role is not Role.LEADER or core.log.commit_index >= core.term_start_index:
            return
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION and entry.term == core.state.term and entry.index > 1:
                self.fail(f"{node.id} appended configuration {entry.index} before its no-op was committed")


class ConfigurationIsLatest(Observer):
    """A node uses the latest configuration in its log, even if uncommitted, or else that of its snapshot."""

    section = "thesis 4.1, known bug 82"

    def on_log(self, node: Replica, first: Index, entries: list[Entry], replaced: int) -> None:
        core = node.core
        if not replaced and not any(entry.kind is EntryKind.CONFIGURATION for entry in entries):
            return
        expected = self._expected(node)
        if core.configuration != expected:
            self.fail(f"{node.id} uses {core.configuration}, its log says {expected}")

    def _expected(self, node: Replica) -> Configuration:
        log = node.core.log
        for entry in reversed(log._entries):
            if entry.kind is EntryKind.CONFIGURATION:
                return decode_configuration(entry.data)
        if log.snapshot.index:
            return log.snapshot.configuration
        return node.first_configuration


class OneUncommittedConfiguration(Observer):
    """A leader's log holds at most one configuration after its commit index (thesis 4.1)."""

    section = "thesis 4.1, known bug 82"

    def on_log(self, node: Replica, first: Index, entries: list[Entry], replaced: int) -> None:
        core = node.core
        if core.state.role is not Role.LEADER:
            return
        if not any(entry.kind is EntryKind.CONFIGURATION for entry in entries):
            return
        # Use the current commit index, because one turn can commit a change and append the next one.
        tail = range(max(core.log.commit_index, core.log.compacted_index) + 1, core.log.last_index + 1)
        changes = [index for index in tail if core.log.entry(index).kind is EntryKind.CONFIGURATION]
        if len(changes) > 1:
            self.fail(f"{node.id} has uncommitted configurations at {changes}")


class VotersChangeByOne(Observer):
    """Consecutive configurations differ by at most one voter, so their quorums always overlap (thesis 4.1)."""

    section = "thesis 4.1"

    def on_log(self, node: Replica, first: Index, entries: list[Entry], replaced: int) -> None:
        if not any(entry.kind is EntryKind.CONFIGURATION for entry in entries):
            return
        log = node.core.log
        before = log.snapshot.configuration if log.snapshot.index else node.first_configuration
        whole = log.compacted_index == log.snapshot.index
        for entry in log._entries:
            if entry.kind is EntryKind.CONFIGURATION:
                after = decode_configuration(entry.data)
                if whole:
                    self._check(node, before, after)
                before, whole = after, True

    def _check(self, node: Replica, before: Configuration, after: Configuration) -> None:
        if before.voters and len(set(before.voters) ^ set(after.voters)) > 1:
            self.fail(f"{node.id}: {before.voters} to {after.voters} in one change")


class OnlyVotersCampaign(Observer):
    """Only voters campaign. A removed server may also campaign until it knows that its removal is committed (thesis
    4.2.1, 4.2.2)."""

    section = "thesis 4.2, known bug 14"

    def on_role(self, node: Replica, role: Role, term: Term) -> None:
        core = node.core
        if core.state.role not in (Role.CANDIDATE, Role.PRE_CANDIDATE) or core.is_voter:
            return
        history = core.configurations._history
        settled = [position for position, (since, _) in enumerate(history) if since <= core.log.commit_index]
        possible = history[settled[-1] if settled else 0 :]
        if not any(node.id in configuration.voters for _, configuration in possible):
            self.fail(f"{node.id} campaigns and is no voter of {core.configuration}")


class RemovedLeaderStepsDown(Observer):
    """A leader steps down once its removal is committed."""

    section = "thesis 4.2.2"

    def on_state(self, node: Replica) -> None:
        core = node.core
        if core.state.role is not Role.LEADER or core.is_voter:
            return
        if core.configurations.latest_index <= core.log.commit_index:
            self.fail(f"{node.id} leads, and its removal is committed")
