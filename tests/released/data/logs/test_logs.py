"""Tests that each recorded entry has the same effect in the current state machines as in its release."""

from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from itertools import takewhile
from operator import eq
from typing import Any

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.envelope import BATCH_OP, encode_command, fingerprint, unpack_command
from mufakat_server.services.base.replicated.machine import COMMON_COMMANDS, ReplicatedMachine
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.operations.catalogue import SERVICES
from tests.released import NEWEST, since
from tests.released.data.logs.recording import Entry, Log, Recording, apply, path_of, read, state_digest, with_tuples
from tests.tiers import long_unless

RELEASES = since("a6f0564")
#: The logs of each group. `rising` is random and passes through all versions from 1 on. `earliest` is random and
#: begins with version 0. `scripted` has rare and large cases. `version N` has a case for each rule of that version.
#: `18 to 22` has the cases of `version 22` around a single rise.
LOGS = [
    ("a6f0564", "rising"), ("a6f0564", "scripted"),
    ("34a1b20", "rising"), ("34a1b20", "scripted"), ("34a1b20", "earliest"),
    ("b5d9ecf4", "rising"), ("b5d9ecf4", "scripted"), ("b5d9ecf4", "earliest"),
    ("8ce8e026", "rising"), ("8ce8e026", "scripted"), ("8ce8e026", "earliest"), ("8ce8e026", "version 9"),
    ("8ea5b5b5", "rising"), ("8ea5b5b5", "scripted"), ("8ea5b5b5", "earliest"), ("8ea5b5b5", "version 9"),
    ("8ea5b5b5", "version 14"),
    ("f60284f9", "rising"), ("f60284f9", "scripted"), ("f60284f9", "earliest"), ("f60284f9", "version 9"),
    ("f60284f9", "version 14"), ("f60284f9", "version 16"),
    ("eca1a505", "rising"), ("eca1a505", "scripted"), ("eca1a505", "earliest"), ("eca1a505", "version 9"),
    ("eca1a505", "version 14"), ("eca1a505", "version 16"), ("eca1a505", "version 18"),
    ("e756e411", "rising"), ("e756e411", "scripted"), ("e756e411", "earliest"), ("e756e411", "version 9"),
    ("e756e411", "version 14"), ("e756e411", "version 16"), ("e756e411", "version 18"),
    ("e756e411", "version 22"), ("e756e411", "18 to 22"),
]  # fmt: skip
#: The cases that the logs must contain, keyed by the first release that had them. `outcomes` defines the names.
OUTCOMES = {
    ("a6f0564", "lock"): {
        "acquire waiting", "acquire deadlock", "acquire locked", "acquire quota", "acquire replayed",
        "acquire idempotency_key_reused", "late ok", "late timeout", "late cancelled", "cancel_wait cancelled",
        "cancel_waits cancelled", "drop_waiters dropped", "force_release released", "release not_held", "renew ok",
    },
    ("34a1b20", "lock"): {
        "shared", "acquire done", "late done", "acquire_many ok", "acquire_many waiting", "acquire_many locked",
        "acquire_many deadlock", "acquire_many replayed", "late acquire_many ok", "late acquire_many timeout",
        "late acquire_many cancelled",
    },
    ("b5d9ecf4", "lock"): {"drop_waiters more"},
    ("8ce8e026", "lock"): {"set_limits idempotency_key_reused"},
    ("8ea5b5b5", "lock"): {"acquire outdated_key"},
    ("f60284f9", "lock"): {"set_room ok", "acquire_many quota"},
    ("eca1a505", "lock"): {"renew_many ok", "renew_many not_held"},
    ("e756e411", "lock"): {"force_release changed", "force_release replayed"},
    ("a6f0564", "queue"): {
        "enq quota", "enq replayed", "deq replayed", "deq waiting", "pop item", "ack ok", "ack stale_receipt",
        "nack ok", "extend ok", "reject ok", "redrive moved", "purge purged", "delete deleted", "delete in_flight",
    },
    ("34a1b20", "queue"): {
        "shared", "enq duplicate", "enq_batch duplicates", "ack_then ok", "config exists", "config queue_gone",
        "schedule next_ms", "unschedule deleted", "move count", "move under_way", "cancel_move ok", "redrive more",
        "enq with a group and a delay", "redrive with a dedup_id",
    },
    ("b5d9ecf4", "queue"): {
        "receive messages", "receive waiting", "receive replayed", "reach_date ok", "change_delay changed",
        "change_delay more",
    },
    ("8ce8e026", "queue"): {
        "start_sweep sweep_id", "start_sweep replayed", "start_sweep in_flight", "start_sweep limit",
        "start_sweep changed", "start_sweep moved", "start_sweep deleted", "continue_sweep ok",
    },
    ("8ea5b5b5", "queue"): {"cancel outdated_key", "extend message_cancelled", "report_disk ok"},
    ("f60284f9", "queue"): {"set_room ok"},
    ("eca1a505", "queue"): {
        "deq_set messages", "deq_set waiting", "deq_set unknown_list", "deq_set replayed", "config_group ok",
        "config_group quota", "config_group replayed", "nack bad_request", "reject bad_request",
    },
    ("e756e411", "queue"): {
        "config changed", "config_group changed", "unschedule changed", "move changed", "ack_then duplicates",
    },
    ("a6f0564", "cache"): {
        "put version_mismatch", "put lease_lost", "put replayed", "mput ok", "fill hit", "fill lease", "fill filling",
        "fill replayed", "fill quota", "incr not_an_integer", "incr out_of_range", "invalidate invalidated",
    },
    ("34a1b20", "cache"): {"commit ok", "commit version_mismatch", "commit quota", "commit replayed"},
    ("b5d9ecf4", "cache"): {"commit time_ms", "commit overloaded", "barrier ok", "subscriptions ok"},
    ("8ce8e026", "cache"): {
        "begin_large overloaded", "stage_part overloaded", "stage_part version_mismatch", "decide_large ok",
        "decide_large overloaded", "decide_large quota", "put overloaded", "delete overloaded", "mfill overloaded",
        "invalidate overloaded", "put quota", "mput quota", "piece overloaded", "joined ok", "joined overloaded",
        "joined replayed", "clocks ok", "eviction policy", "key_events ok",
    },
    ("8ea5b5b5", "cache"): {"delete outdated_key", "renew_leases ok", "renew_leases replayed"},
    ("f60284f9", "cache"): {"set_room ok", "sharing ok", "used ok"},
    ("eca1a505", "cache"): set(),
    ("e756e411", "cache"): {
        "edit_line ok", "edit_line version_mismatch", "edit_line bad_request", "edit_line quota",
        "edit_line replayed",
    },
}  # fmt: skip

each_group = pytest.mark.parametrize("group", SERVICES)
each_release = pytest.mark.parametrize(
    "release", [pytest.param(release, marks=long_unless(release == NEWEST)) for release in RELEASES]
)
each_log = pytest.mark.parametrize(
    ("release", "name"),
    [pytest.param(*log, marks=long_unless(log[0] == NEWEST)) for log in LOGS if log[0] in RELEASES],
)


@cache
def recording_of(release: str, group: str) -> Recording:
    return read(path_of(release, group))


def log_of(release: str, group: str, name: str) -> Log:
    return next(log for log in recording_of(release, group).logs if log.name == name)


def commands_in(entry: Entry) -> Iterator[tuple[bytes, Any]]:
    """Yields each command of an entry with its recorded result."""
    if entry.command is not None:
        op, parts, _, _ = unpack_command(entry.command)
        answer = entry.result.answer
        yield from zip(parts, answer, strict=True) if op == BATCH_OP else [(entry.command, answer)]


def all_commands(release: str, group: str) -> Iterator[bytes]:
    entries = (entry for log in recording_of(release, group).logs for entry in log.entries)
    return (command for entry in entries for command, _ in commands_in(entry))


def check_entries(group: str, machine: ReplicatedMachine, log: Log, after: int, last: int, step: int = 1) -> None:
    """Compares each result. Compares the state after the last entry, and if `step` divides the entry's index."""
    for index, entry in enumerate(log.entries[after:last], after + 1):
        context = ApplyContext(index, entry.time_ms)
        expected = entry.result if index % step == 0 or index == last else replace(entry.result, state=None)
        checked = {"with_state": expected.state is not None, "with_messages": expected.published is not None}
        result = apply(group, machine, context, entry.command, **checked)
        assert expected == result, f"entry {index}: {entry.command and msgpack.decode(entry.command)!r:.500}"


def shared_with_next(release: str, group: str, log: Log) -> int:
    """Returns how many of the first entries the next release has recorded too, with the same results."""
    if release == NEWEST:
        return 0
    later = log_of(RELEASES[RELEASES.index(release) + 1], group, log.name)
    are_equal = map(eq, log.entries, later.entries, strict=False)
    return sum(takewhile(bool, are_equal)) if later.begins == log.begins else 0


def replay(machine: ReplicatedMachine, entries: list[Entry]) -> None:
    for index, entry in enumerate(entries, 1):
        context = ApplyContext(index, entry.time_ms)
        if entry.command is None:
            machine.advance(context)
        else:
            machine.apply(context, entry.command)


def outcomes(log: Log, fields: dict[str, list[str]]) -> Iterator[str]:
    """Yields the names of the cases in a log: `OP reason` for a rejection, and `OP field` for each true field."""
    several, deduplicated = set(), set()
    for entry in log.entries:
        if isinstance(entry.result.answer, list):
            yield BATCH_OP
        for command, answer in commands_in(entry):
            op, values, _, _ = unpack_command(command)
            yield from (f"{op} {value if name == 'reason' else name}" for name, value in answer.items() if value)
            asked = dict(zip(fields[op], values, strict=False))
            if op == "acquire_many":
                several.add(asked["waiter"])
            elif op == "enq" and answer["ok"] and asked.get("dedup_id"):
                deduplicated.add(int(answer["msg_id"]))
            elif op == "enq" and answer["ok"] and asked.get("group") and asked["delay_ms"]:
                yield "enq with a group and a delay"
            elif op == "redrive" and answer.get("moved") and deduplicated & {*asked.get("ids", ())}:
                yield "redrive with a dedup_id"
        for waiter, answer in entry.result.late_answers:
            yield f"late {'acquire_many ' * (waiter in several)}{answer.get('reason', 'ok')}"


@each_group
@each_log
def test_each_entry_has_the_recorded_result_and_state(release: str, name: str, group: str) -> None:
    """The state is compared byte for byte, because a node of that release must be able to read new snapshots."""
    log = log_of(release, group, name)
    machine, shared = SERVICES[group].replicated(log.begins), shared_with_next(release, group, log)
    # The case of the next release checks these entries.
    replay(machine, log.entries[:shared])

    check_entries(group, machine, log, shared, len(log.entries))


@each_group
@each_log
@pytest.mark.parametrize("step", [10, 1], ids=["sampled", "all"])
@pytest.mark.nightly_except(f"sampled-{NEWEST}-[!s]*", "all-*-scripted-*")
def test_each_recorded_snapshot_restores_and_continues_in_the_same_way(
    release: str, name: str, group: str, step: int
) -> None:
    """A digest of the state costs four times as much as an entry, so the gate samples the states of most logs."""
    log = log_of(release, group, name)
    indexes = list(log.snapshots)
    assert len(indexes) >= 1

    for index, next_index in zip(indexes, [*indexes[1:], len(log.entries)], strict=True):
        machine = SERVICES[group].replicated(log.begins)
        machine.restore(log.snapshots[index])
        assert log.entries[index - 1].result.state == state_digest(group, machine), f"the snapshot at entry {index}"
        check_entries(group, machine, log, index, next_index, step)


@each_group
@each_release
def test_replicas_agree_after_an_upgrade_to_the_current_version(release: str, group: str) -> None:
    """The replicas start from the full log, from a snapshot of the release, and from a post-upgrade snapshot."""
    log = log_of(release, group, "rising")
    index = list(log.snapshots)[-3]
    replayed, restored, later = (SERVICES[group].replicated() for _ in range(3))
    replay(replayed, log.entries[:index])
    restored.restore(log.snapshots[index])
    for machine in (replayed, restored):
        machine.apply(ApplyContext(index + 1, log.entries[index].time_ms), encode_command(RaiseVersion(KNOWN)))
    later.restore(replayed.snapshot())

    for number, entry in enumerate(log.entries[index:], index + 2):
        first, *others = (
            apply(group, machine, ApplyContext(number, entry.time_ms), entry.command, with_state=True)
            for machine in (replayed, restored, later)
        )
        assert [first, first] == others, f"entry {number}"


@each_group
@each_release
def test_commands_are_encoded_and_fingerprinted_as_in_the_release(release: str, group: str) -> None:
    """Old nodes must be able to read new entries, and a retry after an upgrade must find its stored response."""
    kinds = {kind.OP: kind for kind in (*SERVICES[group].machine().command_types(), *COMMON_COMMANDS)}
    fields = recording_of(release, group).fields

    assert fields == {op: list(kinds[op].__struct_fields__[: len(names)]) for op, names in fields.items()}
    for data in all_commands(release, group):
        op, values, key, recorded = unpack_command(data)
        command = kinds[op](*with_tuples(values))
        if key is not None:
            assert recorded == fingerprint(command), command
        # The current encoder may omit more trailing fields that have their default values.
        written = unpack_command(encode_command(command))[1]
        assert values[: len(written)] == written


@each_group
@each_release
def test_the_logs_use_every_command_field_and_version_of_the_release(release: str, group: str) -> None:
    """A field counts as used if it has at least two values. An omitted default counts as a value."""
    recording = recording_of(release, group)
    seen = defaultdict[tuple[str, str], set[bytes | None]](set)
    for data in all_commands(release, group):
        op, values, _, _ = unpack_command(data)
        for place, name in enumerate(recording.fields[op]):
            seen[op, name].add(msgpack.encode(values[place]) if place < len(values) else None)

    assert [] == [(op, name) for op, names in recording.fields.items() for name in names if len(seen[op, name]) < 2]
    assert {msgpack.encode(each) for each in range(2, recording.known + 1)} == seen["raise_version", "version"]
    assert [name for each, name in LOGS if each == release] == [log.name for log in recording.logs]


@each_group
@each_release
def test_the_logs_contain_waits_rejections_and_retries(release: str, group: str) -> None:
    """A log in which every command fails would detect no regression."""
    recording = recording_of(release, group)
    expected = set().union(*(OUTCOMES[each, group] for each in since("a6f0564", through=release)))

    assert set() == expected - {outcome for log in recording.logs for outcome in outcomes(log, recording.fields)}
