"""Tests the descriptions of log entries (services/operations/log), for commands that are encoded directly."""

import re
import tracemalloc
from collections import Counter
from collections.abc import Iterator
from functools import cache
from random import Random
from typing import Any

import pytest

from mufakat_server.common.settings.tokens import ALL_NAMES, Prefixes
from mufakat_server.common.wire import Packed, pack
from mufakat_server.raft.core.log import OVERWRITTEN_DATA_BYTES_MAX
from mufakat_server.raft.core.membership import encode_configuration
from mufakat_server.raft.core.types import Configuration, Entry, EntryKind
from mufakat_server.services.base.replicated.command import Command
from mufakat_server.services.base.replicated.envelope import encode_command, join_commands
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.machine import COMMON_COMMANDS
from mufakat_server.services.base.replicated.room import SetRoom
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.cache.databases import name_in
from mufakat_server.services.cache.replicated import commands as lines
from mufakat_server.services.cache.replicated.subscriptions import BLOCKED, CHANNEL, PATTERN
from mufakat_server.services.lock.replicated import commands as lock
from mufakat_server.services.operations.catalogue import OPERATIONS, SERVICES
from mufakat_server.services.operations.log.descriptions import DESCRIPTION_LENGTH_MAX, READ_BYTES_MAX, describe_entry
from mufakat_server.services.queue.replicated.batches import commands as batches
from mufakat_server.services.queue.replicated.model import commands as queue
from mufakat_server.services.queue.replicated.model.jobs import Returned, Tracking
from mufakat_server.services.queue.replicated.moves import commands as moves
from mufakat_server.services.queue.replicated.schedules import commands as schedules
from mufakat_server.services.queue.replicated.sweeps.commands import ContinueSweep, StartSweep
from tests.released import NEWEST
from tests.released.data.logs.recording import FOLDER, read

COMMANDS = {*COMMON_COMMANDS, *(each for it in SERVICES.values() for each in it.machine().command_types())}
#: These stand in every field that must not be shown.
S, B = "SECRET", b"SECRET"
CHANGE = ("k", B, None, (S,), False)
NEW_MESSAGE = ("q", B, 0, 0, 0)

EXAMPLES: list[tuple[Command, str]] = [
    (RaiseVersion(12), "log version 12"),
    (SetLimits(((S, 5),)), "admin.set_limits"),
    (SetRoom(1, 2), "node.set_room"),
    (lock.Acquire("A", S, waiter=S, boot=S, period=S, value=S), "lock.acquire A"),
    (lock.AcquireMany((("A", True), ("B", False)), S), "lock.acquire_many A, B"),
    (lock.Release("A", S, 5), "lock.release A"),
    (lock.Renew("A", S, 5), "lock.renew A"),
    (lock.RenewMany((("A", S, 5), ("B", S, 6)), 5), "lock.renew_many A, B"),
    (lock.ForceRelease("A", S), "lock.force_release A"),
    (lock.CancelWait("A", S, S), "lock.cancel_wait A"),
    (lock.CancelWaits((("A", S, S),) * 15), "lock.cancel_wait A, A, A and 12 more"),
    (lock.DropWaiters("node2", S), "lock.drop_waiters node2"),
    (queue.Enqueue("q", B, group=S, dedup_id=S, headers=B, tracking=Tracking(batch=S, member=S)), "queue.enq q"),
    (queue.EnqueueBatch((NEW_MESSAGE,) * 2, ((S, S, False, B),) * 2), "queue.enq_batch q, q"),
    (queue.Dequeue("q", consumer=S), "queue.deq q"),
    (queue.Receive("q", consumer=S), "queue.receive q"),
    (queue.ConfigureGroup("q", S, paused=True), "queue.config q"),
    (queue.DequeueFromSet(b"id", ("q", S), consumer=S), "queue.deq"),
    (queue.Pop("q"), "queue.pop q"),
    (queue.Ack(7, S, Returned(B, S)), "queue.ack message 7"),
    (queue.AckBatch(((7, S), (8, None))), "queue.ack_batch message 7, message 8"),
    (queue.AckThen(7, S, (NEW_MESSAGE,)), "queue.ack message 7"),
    (queue.Nack(7, S, reason=S), "queue.nack message 7"),
    (queue.GiveBack(((7, S),)), "queue.give_back message 7"),
    (queue.Extend(7, S, progress=B), "queue.extend message 7"),
    (queue.Reject(7, S, S), "queue.reject message 7"),
    (queue.Cancel((7,)), "queue.cancel message 7"),
    (queue.Configure("q", dead_letter_queue=S, labels=((S, S),)), "queue.config q"),
    (batches.OpenBatch("b", (batches.Final(S, B, "ended"),), S, 7, S), "queue.batch.open b"),
    (batches.CloseBatch("b"), "queue.batch.close b"),
    (batches.CancelBatch("b", (S,)), "queue.batch.cancel b"),
    (queue.ReachDate(5), "queue.release_due_messages"),
    (queue.ReportDisk("node1", True), "queue.report_disk node1"),
    (queue.KeepQueues(("q",)), "queue.keep_awaited_queues q"),
    (queue.ChangeDelay("q", 1, 2), "queue.change_delay q"),
    (queue.Redrive("q"), "queue.redrive q"),
    (queue.Purge("q", (1,)), "queue.purge q"),
    (queue.Delete("q"), "queue.delete q"),
    (StartSweep("delete", ("q", True, 0, 0)), "queue.delete q"),
    (ContinueSweep(3), "queue.continue sweep 3"),
    (schedules.Schedule("s", S, B, 0, 0, 0, S, S, 0, "last", 0, 0, S, S), "queue.schedule s"),
    (schedules.Unschedule("s"), "queue.unschedule s"),
    (schedules.PauseSchedule("s", "q"), "queue.schedule.pause s"),
    (schedules.ResumeSchedule("s", "q"), "queue.schedule.resume s"),
    (schedules.Prune(("s",)), "queue.schedule.prune s"),
    (schedules.Fire((schedules.Firing("s", 1, (5,), 0, 0, 0),), 0, (B,)), "queue.run_schedule s"),
    (moves.Move("q", S, 0, 0), "queue.move q"),
    (moves.MoveOn((moves.Step(3, 0, 9),)), "queue.continue move 3"),
    (moves.CancelMove(3), "queue.cancel_move move 3"),
    (lines.Put("k", B, S, tags=(S,)), "cache.put k"),
    (lines.PutMany((("k", B, None, None), ("l", B, None, None, (S,))), S), "cache.mput k, l"),
    (lines.Fill("k", S, 5, S, S), "cache.get k"),
    (lines.FillMany(("k", "l"), S), "cache.mget k, l"),
    (lines.Delete("k"), "cache.delete k"),
    (lines.Delete("k", if_version=1), "cache.delete k"),
    (lines.Incr("k", 5, S), "cache.incr k"),
    (lines.EditLine("k", 5, S, S.encode(), tags=(S,)), "cache.edit k"),
    (lines.Invalidate("t"), "cache.invalidate t"),
    (lines.RenewLeases((("k", 5),), 5), "cache.renew k"),
    (lines.ReturnLeases((("k", 5, 5),)), "cache.return_lease k"),
    (lines.ConditionalWrite(((S, 1),), (CHANGE,), S, scripts=(B,), messages=((0, B, B),)), "cache.commit k"),
    (lines.ConditionalWrite(((S, 1),), (), S, replies=B), "cache.commit"),
    (lines.ConditionalWrite((), (), S, messages=((CHANNEL, b"news", B),)), "redis.publish news"),
    (lines.ConditionalWrite((), (), S, messages=((lines.KEY_EVENT, B, B),)), "redis.publish (key event)"),
    (lines.ConditionalWrite((), (), S, scripts=(B,)), "redis.script"),
    (lines.BeginLarge(S), "cache.large_commit.begin"),
    (lines.StagePart(((S, 1),), (CHANGE,), replies=B), "cache.large_commit.part k"),
    (lines.DecideLarge(2), "cache.large_commit.decide"),
    (lines.SettleLarge(), "cache.large_commit.settle"),
    (lines.Piece(S, 0, 6, B), "cache.large_write.part"),
    (lines.Joined(S, ("k",)), "cache.large_write k"),
    (lines.SetSharing("node2", is_sharing=True), "cache.start_sharing node2"),
    (lines.SetSharing("node2", is_sharing=False), "cache.stop_sharing node2"),
    (lines.MarkUsed(("k",)), "cache.mark_used k"),
    (lines.Barrier(), "cache.barrier"),
    (lines.SetClocks(0, ((S, S, 1, 1),)), "cache.set_clocks"),
    (lines.SetEviction(S), "cache.set_eviction"),
    (lines.SetKeyEvents(S), "redis.set_key_events"),
    (lines.SetSubscriptions("node2", ((PATTERN, B, 1), (BLOCKED, B, 1))), "redis.subscriptions node2"),
]
#: The descriptions with a subject that every reader may see.
PUBLIC = {
    "cache.start_sharing node2", "cache.stop_sharing node2",
    "log version 12", "lock.drop_waiters node2", "queue.report_disk node1", "redis.subscriptions node2",
    "redis.publish (key event)",
}  # fmt: skip


def encoded(command: Command) -> bytes:
    return encode_command(command, idempotency_key=S, fingerprint=B)


def described(data: Command | bytes, prefixes: Prefixes = ALL_NAMES, kind: EntryKind = EntryKind.COMMAND) -> str:
    text = describe_entry(Entry(1, 1, 0, kind, data if isinstance(data, bytes) else encoded(data)), prefixes)
    assert text.isprintable() and 0 < len(text) <= DESCRIPTION_LENGTH_MAX, data
    return text


@cache
def samples() -> list[bytes]:
    commands = [encoded(command) for command, _ in EXAMPLES]
    return [*commands, join_commands(commands[2:9])]


def test_every_command_has_a_rule_and_an_example():
    assert {type(command) for command, _ in EXAMPLES} == COMMANDS
    for command in COMMANDS:
        assert vars(command)["DESCRIPTION"].field in ("", *command.__struct_fields__), command


def test_no_further_op_is_shared_between_groups():
    """An entry does not tell its group, so it could get the description of the other command."""
    assert [op for op, count in Counter(each.OP for each in COMMANDS).items() if count > 1] == ["delete"]


def test_a_title_is_an_operation_only_if_the_command_belongs_to_its_group():
    titles = {each: each.DESCRIPTION.title for each in COMMANDS}
    operations = [(each, OPERATIONS.by_name[title]) for each, title in titles.items() if title in OPERATIONS.by_name]

    assert len(operations) > 30
    for command, operation in operations:
        assert not operation.group or f".{operation.group}." in command.__module__, command


def test_each_command_is_described_by_its_title_and_its_subject():
    assert [described(command) for command, _ in EXAMPLES] == [text for _, text in EXAMPLES]


def test_a_token_with_other_prefixes_sees_only_titles():
    expected = [text if text in PUBLIC else re.sub(" .*", " (hidden)", text) for _, text in EXAMPLES]

    assert [described(command, ("mine-",)) for command, _ in EXAMPLES] == expected


@pytest.mark.parametrize(
    ("command", "text"),
    [
        (lock.AcquireMany((("other", True), ("é-a", True), ("é", True)), S), "lock.acquire_many é-a and 2 more"),
        (lines.Fill(name_in(12, "é-a".encode()), S), "cache.get é-a (db 12)"),
        (lines.Fill(name_in(0, "é-".encode() + b"\xff\0"), S), r"cache.get é-\xff\x00"),
        (lines.Fill(name_in(12, b"other"), S), "cache.get (hidden)"),
        (lines.Fill(name_in(0, b"%C3%A9-\xff"), S), "cache.get (hidden)"),
        (lines.ConditionalWrite((), (), S, messages=((CHANNEL, "é-a".encode(), B),)), "redis.publish é-a"),
        (StartSweep("purge", ("é-a", (1,))), "queue.purge é-a"),
        (
            join_commands([encoded(lock.Release(name, S)) for name in ("other", "é-a")]),
            "batch: lock.release (hidden); lock.release é-a",
        ),
    ],
)
def test_a_token_with_prefixes_sees_its_own_names(command, text):
    assert described(command, ("shop:", "é-")) == text


@pytest.mark.parametrize(
    ("key", "shown"),
    [
        (b"x" * 40, "x" * 40),
        (b"x" * 16_000, "x" * 37 + "..."),
        ("😀".encode() * 99 + b"\0", "😀" * 37 + "..."),
        (b"\x1b[2J\r\n\x7f", r"\x1b[2J\r\n\x7f"),
        ("a\u202eb\u2066\u2028\x9b".encode(), r"a\u202eb\u2066\u2028\x9b"),
        (b"", '""'),
        (b'a"; cache.delete b', r'"a\"; cache.delete b"'),
    ],
    ids=["longest", "long", "long and escaped", "control", "bidi", "empty", "separators"],
)
def test_a_name_is_shortened_and_escaped(key, shown):
    assert described(lines.Fill(name_in(0, key), S)) == f"cache.get {shown}"


def test_a_batch_shows_as_many_commands_as_fit():
    short, long = encoded(lock.Release("A", S)), encoded(lines.FillMany(("k" * 99,) * 9, S))
    cut = "k" * 37 + "..."

    assert described(join_commands([short] * 1024)) == f"batch: {'; '.join(['lock.release A'] * 3)} and 1021 more"
    assert described(join_commands([long] * 2)) == f"batch: cache.mget {cut}, {cut}, {cut} and 6 more and 1 more"


def test_the_entries_of_raft_itself_are_described():
    members = Configuration(("a", "b", "c", "d"), ("e",), (("a", f"{S}:1"),), (("a", S),), S)
    many = tuple(f"{number}{'n' * 60}" for number in range(9))

    def configuration(value: Configuration) -> str:
        return described(encode_configuration(value), ("mine-",), EntryKind.CONFIGURATION)

    assert described(b"", kind=EntryKind.NOOP) == "new leader (no-op)"
    assert described(b"", kind=EntryKind.ADVANCE) == "clock tick"
    assert configuration(members) == "configuration: voters a, b, c, d; learners e"
    assert configuration(Configuration(("a",))) == "configuration: voters a"
    assert re.search(r"voters .* and 7 more; learners .* and 8 more$", configuration(Configuration(many, many)))
    assert described(b"\xff", kind=EntryKind.CONFIGURATION) == "unreadable configuration"


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (pack(["of_a_newer_release", [S], None, None]), "unknown command of_a_newer_release"),
        (pack(["acquire", ["A", *[S] * 30], S, B, S]), "lock.acquire A"),
        (pack(["acquire", [B]]), "lock.acquire"),
        (pack(["\x1b[2J", [S]]), "unreadable command"),
        (join_commands([join_commands([B]), B]), "batch: unknown command shared; unreadable command"),
        (b"\x94\xa6commit\x93" + b"\x91" * 50_000, "cache.commit"),
        (b"\x94\xa6shared\xdd\xff\xff\xff\xff", "batch: (4294967295 not shown)"),
        (b"", "unreadable command"),
    ],
    ids=["new command", "new fields", "wrong type", "wrong op", "nested batch", "deep", "false length", "empty"],
)
def test_unexpected_data_gets_a_plain_description(data, text):
    assert described(data) == text


@pytest.mark.long
def test_a_truncated_entry_reveals_nothing_more():
    texts = {described(data[:end]) for data in samples() for end in range(len(data))}

    assert {"unreadable command", "cache.put", "cache.put k"} <= texts
    assert [text for text in texts if S in text] == []


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 4))])
def test_a_mutated_entry_gets_a_short_printable_description(seed):
    random, texts = Random(seed), set()
    configuration = encode_configuration(Configuration(("a", "b"), ("c",), (("a", "host:1"),), (), "life", 5))
    inputs = [*((EntryKind.COMMAND, data) for data in samples()), *[(EntryKind.CONFIGURATION, configuration)] * 5]

    for _ in range(10_000 if seed else 1_000):
        kind, original = random.choice(inputs)
        data = bytearray(original)
        for _ in range(random.randint(1, 3)):
            at = random.randrange(len(data) + 1)
            data[at : at + random.choice((0, 1, 1, 5, 999))] = random.randbytes(random.choice((0, 1, 1, 4)))
        texts.add(described(bytes(data), random.choice((ALL_NAMES, ("k",))), kind))

    assert {"unreadable command", "unreadable configuration", "cache.put k"} <= texts


@pytest.mark.parametrize(
    ("command", "text"),
    [
        (lambda: lines.Put("k", bytes(4 << 20), S), "cache.put k"),
        (lambda: lines.PutMany((("k", bytes(1 << 20), None, None),) * 4, S), "cache.mput k and 3 more"),
        (lambda: queue.Cancel((7,) * 500_000), "queue.cancel message 7, message 7, message 7 and 499997 more"),
        (lambda: lines.ConditionalWrite((("k", 1),) * 200_000, (CHANGE,), S), "cache.commit"),
    ],
    ids=["value", "values", "items", "skipped items"],
)
def test_the_work_for_a_large_entry_is_bounded(command, text, monkeypatch):
    data, sizes, create = encoded(command()), [], Packed.__init__

    def counted(self: Packed, data: Any) -> None:
        sizes.append(len(data))
        create(self, data)

    monkeypatch.setattr(Packed, "__init__", counted)
    tracemalloc.start()
    try:
        whole = described(data)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert len(sizes) < 50 and max(sizes) == READ_BYTES_MAX
    assert peak_bytes < 1 << 20
    assert whole == described(data[:OVERWRITTEN_DATA_BYTES_MAX]) == text


def recorded_commands(name: str) -> Iterator[bytes]:
    return (entry.command for log in read(FOLDER / name).logs for entry in log.entries if entry.command)


@pytest.mark.long
@pytest.mark.parametrize("name", sorted(path.name for path in FOLDER.glob("*.msgpack.xz")))
@pytest.mark.nightly_except(f"{NEWEST}-*")
def test_the_commands_of_each_release_are_described_with_their_group(name):
    group = name.partition("-")[2].partition(".")[0]

    titles = {described(data).removeprefix("batch: ").split()[0] for data in recorded_commands(name)}

    assert {title.partition(".")[0] for title in titles} - {"log", "admin", "node", "redis"} == {group}
