"""Encodes and modifies the configurations of a Raft group, and tracks which configurations the log contains.

`raft.core.reconfiguration` implements the protocol for membership changes.
"""

from collections.abc import Sequence
from dataclasses import replace

from .errors import ConfigurationRefused
from .types import NO_NODE, Configuration, Entry, EntryKind, Index, NodeId

Pairs = tuple[tuple[NodeId, str], ...]


def encode_configuration(configuration: Configuration) -> bytes:
    """Encodes a configuration in ASCII as `voters;learners[;addresses;incarnations[;group_id[;lease_ms]]]`.

    An incarnation is the id of a member's data directory, and `group_id` is the id of the group. Empty optional parts
    at the end are omitted. For example, `a,b;c` has the voters a and b and the learner c.
    """
    parts = [",".join(configuration.voters), ",".join(configuration.learners)]
    later = configuration.needs_later_version
    if configuration.addresses or configuration.incarnations or later:
        parts += [_encode_pairs(configuration.addresses), _encode_pairs(configuration.incarnations)]
    if later:
        parts.append(configuration.group_id)
    if configuration.lease_ms:
        parts.append(str(configuration.lease_ms))
    return ";".join(parts).encode("ascii")


def decode_configuration(data: bytes) -> Configuration:
    """Raises ValueError if `data` is not an encoded configuration."""
    parts = data.decode("ascii").split(";")
    if len(parts) not in (2, 4, 5, 6):
        raise ValueError(f"a configuration has 2, 4, 5 or 6 parts, not {len(parts)}")
    absent = ("", "", "", "", "", "0")
    voters, learners, addresses, incarnations, group_id, lease_ms = (*parts, *absent[len(parts) :])
    return Configuration(
        tuple(sorted(voter for voter in voters.split(",") if voter)),
        tuple(sorted(learner for learner in learners.split(",") if learner)),
        _decode_pairs(addresses),
        _decode_pairs(incarnations),
        group_id,
        int(lease_ms),
    )


def _encode_pairs(pairs: Pairs) -> str:
    return ",".join(f"{id}={value}" for id, value in pairs)


def _decode_pairs(text: str) -> Pairs:
    pairs = []
    for pair in text.split(",") if text else ():
        id, value = pair.split("=")
        pairs.append((id, value))
    return tuple(sorted(pairs))


def survives_encoding(configuration: Configuration) -> bool:
    """Returns True if encoding and decoding leave the configuration unchanged, and no member is listed twice."""
    try:
        same = decode_configuration(encode_configuration(configuration)) == configuration
    except ValueError:
        return False
    members = configuration.members
    return same and len(set(members)) == len(members)


def is_readable(data: bytes) -> bool:
    """Returns True if `data` is a valid configuration with at least one voter."""
    try:
        return bool(decode_configuration(data).voters)
    except ValueError:
        return False


class ConfigurationHistory:
    """The configurations in the log, oldest first. The oldest is the snapshot's or the initial configuration."""

    def __init__(self, index: Index, base: Configuration, entries: Sequence[Entry]) -> None:
        self._history: list[tuple[Index, Configuration]] = [(index, base)]
        self.latest = base
        self.append(entries)

    @property
    def latest_index(self) -> Index:
        return self._history[-1][0]

    def may_change_by(self, entries: Sequence[Entry]) -> bool:
        """Returns True if appending `entries` would add or overwrite a configuration entry."""
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION:
                return True
        return entries[0].index <= self._history[-1][0]

    def append(self, entries: Sequence[Entry]) -> bool:
        """Records new log entries, which may overwrite the end of the log. Returns True if `latest` changed."""
        before = self.latest
        while len(self._history) > 1 and self._history[-1][0] >= entries[0].index if entries else False:
            self._history.pop()
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION:
                self._history.append((entry.index, decode_configuration(entry.data)))
        self.latest = self._history[-1][1]
        return self.latest != before

    def at(self, index: Index) -> Configuration:
        """Returns the configuration that is in effect at `index`."""
        for since, configuration in reversed(self._history):
            if since <= index:
                return configuration
        return self._history[0][1]

    def index_at(self, index: Index) -> Index:
        """Returns the index of the entry (or snapshot) that holds the configuration in effect at `index`."""
        for since, _ in reversed(self._history):
            if since <= index:
                return since
        return self._history[0][0]

    def since(self, index: Index) -> list[Configuration]:
        """Returns the configuration in effect at `index`, and all later ones. For the commit index, these are the
        configurations that the group may end up with, because uncommitted entries may still be overwritten."""
        later = [configuration for since, configuration in self._history if since > index]
        return [self.at(index), *later]

    def compact(self, index: Index) -> None:
        while len(self._history) > 1 and self._history[1][0] <= index:
            del self._history[0]


def changed(current: Configuration, *, add: NodeId = NO_NODE, remove: NodeId = NO_NODE) -> Configuration:
    """Returns `current` with one server added or removed. `add` makes a new server a learner, and a learner a voter.

    Raises:
        ConfigurationRefused: the change has no effect or removes the last voter.
    """
    voters, learners = set(current.voters), set(current.learners)
    if remove:
        if remove not in voters | learners:
            raise ConfigurationRefused(f"{remove} is not a member")
        voters.discard(remove)
        learners.discard(remove)
        if not voters:
            raise ConfigurationRefused(f"{remove} is the last voter; add another member first")
    elif add in voters:
        raise ConfigurationRefused(f"{add} is already a voter")
    elif add in learners:
        learners.discard(add)
        voters.add(add)
    else:
        learners.add(add)
    members = voters | learners
    return Configuration(
        tuple(sorted(voters)),
        tuple(sorted(learners)),
        tuple(pair for pair in current.addresses if pair[0] in members),
        tuple(pair for pair in current.incarnations if pair[0] in members),
        current.group_id,
        current.lease_ms,
    )


def with_member_details(
    current: Configuration, member: NodeId, *, address: str = "", incarnation: str = "", group_id: str = ""
) -> Configuration:
    """Returns `current` with the given address and incarnation (data directory id) of `member`. Also sets `group_id`,
    the unique id of the group, if the group has none yet."""
    assert member in current.members
    addresses, incarnations = dict(current.addresses), dict(current.incarnations)
    if address:
        addresses[member] = address
    if incarnation:
        incarnations[member] = incarnation
    return replace(
        current,
        addresses=tuple(sorted(addresses.items())),
        incarnations=tuple(sorted(incarnations.items())),
        group_id=current.group_id or group_id,
    )
