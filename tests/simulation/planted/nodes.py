"""Planted bugs in the node itself: startup, shutdown, disk threads and peer transport."""

from tests.simulation.planted import Bug

_SYNC_THAT_FAILS = """\
            except OSError as error:
                if error.errno != 5:
                    raise
                written = 1
                break
            except DiskFull:
"""

BUGS = (
    Bug(
        "told_before_it_is_synced",
        "raft.storage.wal:Wal.write",
        "writer.sync()",
        "pass",
        group="lock",
        symptom="an ok does not survive a power loss",
    ),
    Bug(
        "failed_sync_is_taken_for_done",
        "raft.storage.disk_queue:DiskQueue._write_batch",
        "            except DiskFull:\n",
        _SYNC_THAT_FAILS,
        group="lock",
        symptom="an ok does not survive a power loss after a failed sync",
    ),
    Bug(
        "transfer_of_a_snapshot_ends_untold",
        "raft.snapshots.transfer:SnapshotSending._report",
        "if wanted:",
        "if wanted and delivered:",
        group="lock",
        symptom="a follower that needs a snapshot never gets another",
    ),
    Bug(
        "restored_machine_is_not_announced",
        "raft.snapshots.snapshotter:Snapshotter._restore",
        "self._on_restored(wanted)",
        "self._core.applied(wanted.index)",
        group="lock",
        symptom="a node that installed a snapshot does not go on",
    ),
    Bug(
        "link_ends_at_an_odd_error",
        "raft.transport.client:PeerLink._keep_connected",
        "except (aiohttp.ClientError, TimeoutError, OSError) as error:",
        "except aiohttp.ClientConnectorError as error:",
        group="lock",
        symptom="a node ends because a peer did not answer in time",
    ),
    Bug(
        "probe_overtakes_entries",
        "raft.transport.client:PeerLink.send",
        "if self._stream is None or may_overtake:",
        "if True:",
        group="queue",
        symptom="a leader sends all that is on its way to a follower behind a thin line again and again",
    ),
    Bug(
        "lock_ends_early",
        "services.lock.replicated.tables:LockTables.has_expired",
        "self.time_ms",
        "self.time_ms + 200",
        group="lock",
        symptom="a lock ends before its time",
    ),
    Bug(
        "disk_that_is_full_is_fatal",
        "raft.storage.disk_queue:DiskQueue._write_batch",
        "except DiskFull:",
        "except ZeroDivisionError:",
        group="lock",
        symptom="a node whose disk is full ends",
    ),
    Bug(
        "stop_waits_for_what_cannot_be_said",
        "raft.node.node:RaftNode._drain",
        "asyncio.timeout(DRAIN_SECONDS_MAX)",
        "asyncio.timeout(None)",
        group="lock",
        symptom="a stop hangs as long as no leader is there",
    ),
    Bug(
        "turn_applies_all_that_there_is",
        "raft.runtime.applier:Applier.apply",
        " and self.turn_work < work_max",
        "",
        group="lock",
        symptom="the work of a turn has no bound",
    ),
    Bug(
        "reads_are_answered_at_once",
        "raft.node.node:RaftNode.read_index",
        "await future",
        "future.cancel() and self.applier.applied_index",
        group="cache",
        symptom="a read does not see what was acknowledged before it",
    ),
    Bug(
        "request_is_never_given_up",
        "raft.node.node:RaftNode.propose",
        "now_ms + config.request_timeout_ms",
        "now_ms + 3_600_000",
        group="lock",
        symptom="a node without a quorum leaves its clients without an answer",
    ),
    Bug(
        "proposals_are_counted_for_ever",
        "raft.requests.proposals:Proposals._leave",
        "self.count -= len(proposals)",
        "self.count -= 0",
        group="lock",
        symptom="a node refuses everything after a while",
    ),
    Bug(
        "full_disk_is_never_forgotten",
        "raft.node.node:RaftNode.disk_full",
        "full or self.condition.disk_limits.is_exhausted",
        "full or self.condition.is_disk_full",
        group="lock",
        symptom="a node whose disk has room again refuses writes",
    ),
    Bug(
        "time_begins_anew_with_a_leader",
        "raft.core.cluster_time:begin",
        "_paused_time_ms(raft)",
        "0",
        group="lock",
        symptom="locks live too long after a change of leader",
    ),
    Bug(
        "neighbours_are_answered_alike",
        "raft.requests.proposals:Proposals._settle",
        "result[proposal.part]",
        "result[0]",
        group="queue",
        symptom="commands that share an entry of the log are told what became of the first",
    ),
)
