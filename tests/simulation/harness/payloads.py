"""Damages and checks the payload files in a payload seed (`raft/payloads/DESIGN.md`).

The ordinary queue clients compare each payload that they receive with what was sent. That is not enough, because a
node hides a lost payload by fetching it from a peer. So the checks here look at the files of each node.
Many payloads share their length and checksum with others, so a node that mistakes one for another is noticed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import cycle
from random import Random
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from mufakat_server.raft.core import snapshotting
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.raft.payload_refs import Listed, Payload, PayloadRef, listed_in_all
from mufakat_server.raft.payloads import keeper
from mufakat_server.raft.payloads.copying import PayloadCopy
from mufakat_server.raft.payloads.verifying import PayloadVerifier
from mufakat_server.raft.snapshots.transfer import SnapshotReceiving
from mufakat_server.raft.storage import payloads as storage
from mufakat_server.raft.storage.disk_queue import DiskClosed
from mufakat_server.raft.storage.payload_file import PAYLOADS_SUFFIX, PayloadFile
from mufakat_server.raft.storage.payloads import Payloads
from mufakat_server.services.queue.local import consuming
from mufakat_server.services.queue.local.loading import PayloadLoader
from mufakat_server.services.simulation.node import Node
from tests.collisions import with_checksum
from tests.simulation.checkers.queue_history import UnknownReceive
from tests.simulation.clients.client import NotDone, Unknown
from tests.simulation.clients.queue_clients import QueueClient

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: The queues together get this many messages before the faults begin, and then a batch after each pause.
FIRST_BACKLOG, BATCH, PAUSE_S = 80, 10, 0.3
#: Choices for the number of checksums that the colliding payloads share.
CHECKSUM_COUNTS = (4, 16, 48)
#: The names in these payloads are padded to this length.
NAME_LENGTH = 16
DAMAGES = ("bit flipped", "truncated", "deleted")
DELIVERIES = ("payloads: delivered from disk", "payloads: delivered from memory")
#: The faults that hit a running copy of payloads, each with its target.
COPY_FAULTS = (
    *((kind, "leader") for kind in ("freeze", "kill", "cut_node", "damage")),
    *((kind, "follower") for kind in ("power_off", "cut_node", "full_disk", "reset_connections")),
)
#: The share of the seeds with three or more nodes that run `copy_from_damaged_leader`.
DAMAGED_LEADER_SHARE = 0.3
#: Its attempts to enqueue a batch. The client may send one to the follower that was killed.
PUTS_MAX = 20
#: Coverage counters that a campaign must reach.
PAYLOAD_PATHS = (
    *DELIVERIES,
    *(f"payloads: file {damage}" for damage in DAMAGES),
    *(f"payloads: {kind} of the {role} during a copy" for kind, role in COPY_FAULTS if kind != "damage"),
    "payloads: colliding references",
    "payloads: compaction",
    "payloads: copy",
    "payloads: damage found",
    "payloads: file freed",
    "payloads: installed with damage",
    "payloads: long copy",
    "payloads: pop repeated",
    "payloads: popped from disk",
    "payloads: search of the own log",
    "payloads: snapshot loaded",
    "payloads: verification step",
    "log: payloads were restored from peers",
    "log: snapshot installed",
)
RARE_PAYLOAD_PATHS = (
    "payloads: compaction with held payloads",
    "payloads: copy abandoned",
    "payloads: damage of the leader during a copy",
    "payloads: given up",
    "log: a payload file with a damaged index was replaced",
)


class BacklogClient(QueueClient):
    """Mostly enqueues, so that messages wait until a snapshot has moved their payloads to disk. It also pops."""

    def __init__(self, run: Run) -> None:
        super().__init__(run, "backlog")
        #: The body, the idempotency key and the payload of each pop that had a key and returned a message.
        self._pops: list[tuple[dict[str, Any], str, Any]] = []

    async def fill(self) -> bool:
        for queue in _queues(self.run):
            await self.put_new(queue, FIRST_BACKLOG // self.run.plan.key_count)
        return True

    async def act(self) -> None:
        await asyncio.sleep(PAUSE_S)
        queue = self.random.choice(_queues(self.run))
        await self.put_new(queue, BATCH)
        await self._pop(queue, 0.0)

    async def settle(self, path: str, body: dict[str, Any], *, wait_s: float = 0.0, key: str | None = None):
        told = await super().settle(path, body, wait_s=wait_s, key=key)
        if key is not None and "item" in told:
            self._pops.append((body, key, told["item"]))
        return told

    async def repeat_pops(self) -> bool:
        """Checks that retries get their payloads after the drain. Returns False if a request had no result."""
        for body, key, item in self._pops:
            try:
                again = await self.ask("/queue/pop", body, key=key)
            except NotDone, Unknown:
                return False
            if again.get("item") != item:
                self.run.fail(f"{self.name} popped {str(item)[:100]}, and its retry was told {str(again)[:200]}")
            self.world.count("payloads: pop repeated")
        return True


class PayloadChecks:
    def __init__(self, run: Run) -> None:
        self._run = run
        self._world = run.world
        self.client = BacklogClient(run)
        #: The only node whose files the faults damage, and the keys in these files.
        self._victim: Node | None = None
        self._damaged_keys: set[int] = set()
        #: The nodes that have installed a snapshot without damaged payloads, and an earlier victim. They may lack
        #: the same keys.
        self._heirs: set[str] = set()
        #: The keys that a node with a full disk has freed before it could apply their removal.
        self._given_up: set[tuple[str, int]] = set()
        #: The faults that wait for a copy of payloads. Each is called with the follower and the leader.
        self.copy_faults: list[Callable[[Node, Node], None]] = []
        self._random = Random(f"payloads {run.plan.seed}")
        #: The payloads that were loaded for clients, by `id`. Keeping them prevents the reuse of an `id`.
        self._loaded: dict[int, bytes] = {}
        self._checksums = cycle(range(self._random.choice(CHECKSUM_COUNTS)))
        #: The bytes of each key, and the key of each reference, in the first file of any node that had them.
        self._written: dict[int, bytes] = {}
        self._first_keys: dict[int, int] = {}

    def colliding(self, name: str) -> dict[str, str]:
        """Returns a payload for the message with this name. Its length and checksum recur in later payloads."""
        # A node stores the JSON text as the client has sent it.
        before, padding = f'{{"n": "{name}", "fill": "'.encode(), "-" * (NAME_LENGTH - len(name))
        return {"n": name, "fill": with_checksum(padding, next(self._checksums), before=before, after=b'"}')}

    # Damage

    def damage(self, node: Node, random: Random, lacked_by: Node | None = None) -> bool:
        """Damages a payload file of `node`, or of the node that was chosen first. Returns False if there is none.
        With `lacked_by`, the file must belong to `node`, and have a payload that `lacked_by` lacks."""
        follower = lacked_by and _replica(lacked_by)
        if follower and self._victim not in (None, node):
            return False
        node = self._victim or node
        replica = _replica(node)
        files = [] if replica is None else list(replica.payloads.files._by_number.values())
        files = [file for file in files if file.used_bytes and self._may_damage(node, file)]
        if follower:
            files = [file for file in files if follower.payloads.files.lacking(file.listed_used())]
        if not files:
            return False
        # The oldest file has the messages that are delivered next.
        return self._damage_file(node, random.choice((files[0], random.choice(files))), random)

    def _damage_file(self, node: Node, file: PayloadFile, random: Random) -> bool:
        damage = random.choice(DAMAGES)
        directory, offset = node.disk.lookup(file.path.parent), random.randrange(file.size)
        inode = directory.entries.get(file.path.name)
        if inode is None or offset >= inode.cached.size:
            return False
        if damage == "deleted":
            del directory.entries[file.path.name]
            directory.durable.pop(file.path.name, None)
        else:
            data = None if damage == "truncated" else bytes([inode.cached.read(offset, 1)[0] ^ 1])
            inode.cached.apply(offset, data)
            inode.durable.apply(offset, data)
        self._victim = node
        self._damaged_keys.update(file.keys)
        self._world.tell(f"{file.path} with the keys {list(file.keys)}: {damage}")
        self._world.count(f"payloads: file {damage}")
        return True

    def _may_damage(self, node: Node, file: PayloadFile) -> bool:
        """A majority has each payload. But if a disk may be lost too, two other nodes must have it."""
        if "lost_disk" not in self._run.plan.faults:
            return True
        others = filter(None, [_replica(each) for each in self._world.nodes.values() if each is not node])
        return sum([not each.payloads.files.lacking(file.listed()) for each in others]) >= 2

    def begin_scrub(self) -> None:
        """Lets the damaged node read all its payloads, as `mufakat repair` does."""

        async def scrub(replica: RaftNode) -> None:
            with suppress(DiskClosed):
                async for _ in replica.payloads.check_all():
                    pass

        if self._victim and (replica := _replica(self._victim)):
            self._victim.process.start(scrub(replica), "scrub")

    # Checks after the faults

    def copy_from_damaged_leader(self, until: Callable[[Callable[[], bool], str], None]) -> None:
        """In some seeds, a restarted follower needs a snapshot, and reaches only a leader with damaged files. Its log
        has some of their payloads, and others with the same checksums. Random faults rarely lead there.

        All payloads must be intact before. `until` runs the world until a condition holds.
        """
        world, random, leader = self._world, self._random, self._world.leader("queue")
        if len(world.nodes) < 3 or leader is None or random.random() >= DAMAGED_LEADER_SHARE:
            return
        follower = random.choice([node for node in world.nodes.values() if node is not leader])
        last_key = max(self._written, default=0)

        def put() -> None:
            putting = self.client.process.start(self.client.put_new(_queues(self._run)[0], 2 * BATCH), "put")
            until(putting.done, "the client has a result")

        def has_compacted(index: int) -> bool:
            _replica(leader).request_snapshot(drop_log=True)
            return _replica(leader).core.log.compacted_index > index

        put()
        last_index = _replica(follower).core.log.last_index
        follower.kill()
        for _ in range(PUTS_MAX):
            if _replica(leader).core.log.commit_index <= last_index:
                put()
        until(lambda: has_compacted(last_index), "the leader has compacted its log")
        if self._victim:
            self._heirs.add(self._victim.name)
        for file in _replica(leader).payloads.files._by_number.values():
            if file.keys[-1] > last_key:
                self._damage_file(leader, file, random)
        for node in world.nodes.values():
            if node not in (leader, follower):
                world.cut(follower.name, node.name)
        follower.start()
        until(lambda: follower.is_serving and _replica(follower).applied_index() > last_index, "the copy has ended")
        world.mend()
        until(world.all_serve, "all nodes serve again")
        self.begin_scrub()
        until(self.are_intact, "all payloads are intact")

    def are_intact(self) -> bool:
        """Returns True if each node can read all payloads that its state refers to, and knows of no damage."""
        for replica in map(_replica, self._world.nodes.values()):
            if replica is None or not replica.machine.has_state or replica.payloads.files.damaged:
                return False
            listed = _references(replica)
            if len(replica.payloads.files.read(listed)) < len(listed):
                return False
        return True

    def are_freed(self) -> bool:
        """Returns True if the files of each node are within the limits of the design."""
        for replica in map(_replica, self._world.nodes.values()):
            if replica is None or not replica.machine.has_state:
                return False
            payloads = replica.payloads.files
            files, used = payloads._by_number.values(), payloads.used_bytes
            names = [name for name in payloads._files.names(payloads._directory) if PAYLOADS_SUFFIX in name]
            if (
                names != [file.path.name for file in files if file.used_bytes]
                or sum([file.unused_bytes for file in files]) > used // 2 + storage.FILE_BYTES
                or used - replica.machine.payloads.large_bytes >= max(keeper.UNUSED_BYTES_MIN, used // 4)
            ):
                return False
        return True

    # Checks during the run

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Within this context, the run fails if a node lacks a payload that `damage` has not touched, or if two
        files have different bytes for one key."""
        with ExitStack() as stack:
            for owner, name in (
                (RaftNode, "start"),
                (Payloads, "use"),
                (Payloads, "free"),
                (Payloads, "check"),
                (PayloadLoader, "load"),
                (consuming, "ask"),
                (PayloadCopy, "_attempt"),
                (SnapshotReceiving, "_install"),
                (Payloads, "_write"),
                (keeper.PayloadKeeper, "give_up"),
            ):
                stack.enter_context(_wrapped(owner, name, getattr(self, "_" + name.lstrip("_"))))
            stack.enter_context(_wrapped(keeper.PayloadKeeper, "_free", self._free_later))
            for owner, name, counter in (
                (PayloadVerifier, "_step", "verification step"),
                (PayloadCopy, "cancel", "copy abandoned"),
                (snapshotting, "on_long_copy", "long copy"),
                (Payloads, "_remove", "file freed"),
                (snapshotting, "on_offered", "search of the own log"),
            ):
                stack.enter_context(_wrapped(owner, name, self._counting(f"payloads: {counter}")))
            yield

    def _node_of(self, payloads: Payloads) -> Node | None:
        """Returns None if the process has died. Its threads then cannot read any file."""
        return next((each for each in self._world.nodes.values() if each.disk.files is payloads._files), None)

    def _check_missing(self, payloads: Payloads, keys: Iterable[int], when: str) -> None:
        node = self._node_of(payloads)
        if node is None:
            return
        missing = {key for key in keys if (node.name, key) not in self._given_up}
        if missing := missing - (self._damaged_keys if node is self._victim or node.name in self._heirs else set()):
            self._run.fail(f"{node.name} lacks payloads {when}: {sorted(missing)}")

    # Wrappers. Each receives the original function first.

    def _counting(self, counter: str):
        def counted(function, *arguments):
            self._world.count(counter)
            return function(*arguments)

        return counted

    def _start(self, start, node: RaftNode) -> None:
        # The setting does not allow so small a value.
        object.__setattr__(node.core.config, "catch_up_bytes_max", self._run.plan.catch_up_bytes_max)
        disk = self._world.nodes[node.id].disk
        if self._run.phase in ("start", "faults"):
            disk.delay_s = max(disk.delay_s, self._run.plan.sync_s)
        start(node)

    async def _attempt(self, attempt, copy: PayloadCopy, leader: str) -> None:
        world, task = self._world, asyncio.current_task()
        world.count("payloads: copy")

        def maybe_strike() -> None:
            if self.copy_faults and not task.done() and (follower := self._node_of(copy._files)):
                self.copy_faults.pop(0)(follower, world.nodes[leader])

        # A copy takes a few round trips.
        world.loop.after(self._random.choice((0, 1, 3)) * self._run.plan.delay_us[1], maybe_strike)
        await attempt(copy, leader)

    def _install(self, install, receiving: SnapshotReceiving, copy: PayloadCopy, chunk):
        if copy.damaged:
            self._world.count("payloads: installed with damage")
            self._heirs.add(chunk.message.to)
        return install(receiving, copy, chunk)

    def _give_up(self, give_up, payload_keeper: keeper.PayloadKeeper, index: int, manifest):
        keys = dict(listed_in_all(payload_keeper._files.manifest)).keys() - dict(listed_in_all(manifest)).keys()
        for replica in filter(None, map(_replica, self._world.nodes.values())):
            is_later = replica.machine.has_state and replica.applied_index() >= index
            if is_later and (needed := keys & dict(_references(replica)).keys()):
                self._run.fail(f"a node gives up payloads that {replica.id} still has: {sorted(needed)}")
        self._given_up |= {(payload_keeper._core.id, key) for key in keys}
        self._world.count("payloads: given up")
        return give_up(payload_keeper, index, manifest)

    async def _free_later(self, free, payload_keeper: keeper.PayloadKeeper, settled: asyncio.Future[None]) -> None:
        await settled
        await asyncio.sleep(self._random.uniform(0, self._run.plan.freeing_delay_s))
        await free(payload_keeper, settled)

    def _write(self, write, payloads: Payloads, written: Sequence[Payload]) -> None:
        for key, ref, data in written:
            if (first := self._written.setdefault(key, data)) != data:
                self._run.fail(f"a node stores other bytes for payload {key}: {data[:100]!r}, not {first[:100]!r}")
            if self._written[self._first_keys.setdefault(ref, key)] != data:
                self._world.count("payloads: colliding references")
        write(payloads, written)

    def _use(self, use, payloads: Payloads, index, manifest) -> None:
        is_first = not payloads.index
        use(payloads, index, manifest)
        self._check_missing(payloads, payloads.damaged, "of its snapshot")
        if is_first and manifest:
            # A power loss may have left a file with an intact index and lost payloads.
            self._world.count("payloads: snapshot loaded")
            listed = dict(listed_in_all(manifest))
            self._check_missing(payloads, listed.keys() - payloads.read([*listed.items()]), "after its start")

    def _free(self, free, payloads: Payloads, *arguments) -> bool:
        has_compacted = free(payloads, *arguments)
        if has_compacted:
            self._world.count("payloads: compaction")
            if payloads._held_pages:
                self._world.count("payloads: compaction with held payloads")
        node = self._node_of(payloads)
        if (replica := node and _replica(node)) and replica.snapshotter.restoring is None:
            lacking = payloads.lacking(_references(replica))
            self._check_missing(payloads, [key for key, _ in lacking], "after it freed files")
        return has_compacted

    def _check(self, check, payloads: Payloads, listed, **options: bool) -> dict[int, bytes]:
        before = len(payloads.damaged)
        found = check(payloads, listed, **options)
        if len(payloads.damaged) > before:
            self._world.count("payloads: damage found")
        self._check_missing(payloads, payloads.damaged, "in its files")
        return found

    async def _load(self, load, loader: PayloadLoader, listed) -> dict[int, bytes]:
        found = await load(loader, listed)
        self._loaded |= {id(each): each for each in found.values()}
        if unreadable := [key for key, _ in listed if key not in found]:
            self._check_missing(loader._node.payloads.files, unreadable, "for a client")
            self._world.count("payloads: no node supplied one")
            # The node may now undo a delivery and delay its message, as after a deq whose client has left.
            self._run.queues.untold += [UnknownReceive("deq", queue, 0) for queue in _queues(self._run)]
        return found

    async def _ask(self, ask, *arguments, **options):
        result = await ask(*arguments, **options)
        delivered = [result["item"]] if "item" in result else [each["payload"] for each in result.get("messages", ())]
        for payload in delivered:
            self._world.count(DELIVERIES[id(payload) not in self._loaded])
        if id(result.get("item")) in self._loaded:
            self._world.count("payloads: popped from disk")
        return result


def _wrapped(owner, name: str, wrapper):
    original = getattr(owner, name)
    return patch.object(owner, name, lambda *arguments, **options: wrapper(original, *arguments, **options))


def _queues(run: Run) -> list[str]:
    return [f"queue{number}" for number in range(run.plan.key_count)]


def _replica(node: Node) -> RaftNode | None:
    return node.context.nodes.get("queue") if node.context else None


def _references(replica: RaftNode) -> list[Listed]:
    store = replica.machine.inner.store
    messages = [*store.messages.items(), *store.popped.table.items(), *store.results.items()]
    return [(key, int(message.payload)) for key, message in messages if type(message.payload) is PayloadRef]
