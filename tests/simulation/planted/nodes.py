"""Planted bugs in the node itself: startup, shutdown, disk threads and peer transport."""

from tests.simulation.planted import Planted

_SYNC_THAT_FAILS = """\
            except OSError as error:
                if error.errno != 5:
                    raise
                written = 1
                break
            except DiskFull:
"""

PLANTED = [
    Planted(
        "told_before_it_is_synced",
        "an ok does not survive a power loss",
        "lock",
        (("raft.storage.wal:Wal.write", "writer.sync()", "pass"),),
    ),
    Planted(
        "failed_sync_is_taken_for_done",
        "an ok does not survive a power loss after a failed sync",
        "lock",
        (("raft.disk:DiskQueue._write_batch", "            except DiskFull:\n", _SYNC_THAT_FAILS),),
    ),
    Planted(
        "transfer_of_a_snapshot_ends_untold",
        "a follower that needs a snapshot never gets another",
        "lock",
        (("raft.snapshot_transfer:SnapshotSending._report", "if wanted:", "if wanted and delivered:"),),
    ),
    Planted(
        "restored_machine_is_not_announced",
        "a node that installed a snapshot does not go on",
        "lock",
        (("raft.snapshotter:Snapshotter._restore", "node.on_restored(wanted)", "node.core.applied(wanted.index)"),),
    ),
    Planted(
        "link_ends_at_an_odd_error",
        "a node ends because a peer did not answer in time",
        "lock",
        (
            (
                "raft.transport.client:PeerLink._keep_connected",
                "except (aiohttp.ClientError, TimeoutError, OSError) as error:",
                "except aiohttp.ClientConnectorError as error:",
            ),
        ),
    ),
    Planted(
        "probe_overtakes_entries",
        "a leader sends all that is on its way to a follower behind a thin line again and again",
        "queue",
        (("raft.transport.client:PeerLink.send", "if self._stream is None or may_overtake:", "if True:"),),
    ),
    Planted(
        "lock_ends_early",
        "a lock ends before its time",
        "lock",
        (("services.lock.replicated.tables:LockTables.has_expired", "self.time_ms", "self.time_ms + 200"),),
    ),
    Planted(
        "disk_that_is_full_is_fatal",
        "a node whose disk is full ends",
        "lock",
        (("raft.disk:DiskQueue._write_batch", "except DiskFull:", "except ZeroDivisionError:"),),
    ),
    Planted(
        "stop_waits_for_what_cannot_be_said",
        "a stop hangs as long as no leader is there",
        "lock",
        (("raft.node:RaftNode._drain", "asyncio.timeout(DRAIN_SECONDS_MAX)", "asyncio.timeout(None)"),),
    ),
    Planted(
        "turn_applies_all_that_there_is",
        "the work of a turn has no bound",
        "lock",
        (("raft.applier:Applier.apply", " and self.turn_work < work_max", ""),),
    ),
    Planted(
        "reads_are_answered_at_once",
        "a read does not see what was acknowledged before it",
        "lock",
        (("raft.node:RaftNode.read_index", "        await future\n", ""),),
    ),
    Planted(
        "request_is_never_given_up",
        "a node without a quorum leaves its clients without an answer",
        "lock",
        (
            (
                "raft.node:RaftNode.propose",
                "now_ms + config.request_timeout_ms",
                "now_ms + 3_600_000",
            ),
        ),
    ),
    Planted(
        "proposals_are_counted_for_ever",
        "a node refuses everything after a while",
        "lock",
        (("raft.proposals:Proposals._leave", "self.count -= len(proposals)", "self.count -= 0"),),
    ),
    Planted(
        "full_disk_is_never_forgotten",
        "a node whose disk has room again refuses writes",
        "lock",
        (
            (
                "raft.node:RaftNode.disk_full",
                "self.is_disk_full = full",
                "self.is_disk_full = self.is_disk_full or full",
            ),
        ),
    ),
    Planted(
        "time_begins_anew_with_a_leader",
        "locks live too long after a change of leader",
        "lock",
        (("raft.core.cluster_time:begin", "_paused_time_ms(raft)", "0"),),
    ),
    Planted(
        "neighbours_are_answered_alike",
        "commands that share an entry of the log are told what became of the first",
        "queue",
        (("raft.proposals:Proposal.settle", "result[self.part]", "result[0]"),),
    ),
]
