"""Lists the title of each replicated command, and the one field that its description may show.

A title is the name of the public operation, if the command has one. All other fields stay hidden, so a new field or a
command without a rule reveals nothing. Show only what the role `reader` can also get from other operations.
"""

from collections.abc import Callable
from dataclasses import dataclass

from mufakat_server.common.wire import Packed
from mufakat_server.services.base.replicated.command import Command
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.cache.replicated import commands as cache
from mufakat_server.services.lock.replicated import commands as lock
from mufakat_server.services.queue.moves import commands as moves
from mufakat_server.services.queue.replicated import commands as queue
from mufakat_server.services.queue.schedules import commands as schedules
from mufakat_server.services.queue.sweeps import commands as sweeps

from .subjects import Subject, channel, key, name, numbered, public


@dataclass(frozen=True, slots=True)
class Rule:
    command: type[Command]
    title: str
    #: The field with the subject, or with a list of subjects. Empty if the description is only the title.
    field: str = ""
    subject: Subject = name
    #: Receives the fields of an entry. Of several rules with the same `OP`, the first one that applies is used.
    applies: Callable[[Packed], bool] = lambda fields: True


def field_of(command: type[Command], fields: Packed, field: str) -> Packed:
    return fields.item(command.__struct_fields__.index(field))


def _deletes_queue(fields: Packed) -> bool:
    """The queue and the cache both have the `OP` "delete". A copied folder does not tell its group, but the second
    field does: it is a version or nil for a key, and an optional flag for a queue."""
    return fields.length() == 1 or isinstance(field_of(queue.Delete, fields, "force").scalar(), bool)


def _has_no_keys_but(field: str) -> Callable[[Packed], bool]:
    def applies(fields: Packed) -> bool:
        has_no_keys = field_of(cache.ConditionalWrite, fields, "changes").length() == 0
        return has_no_keys and bool(field_of(cache.ConditionalWrite, fields, field).length())

    return applies


_message, _move = numbered("message"), numbered("move")

RULES = (
    Rule(RaiseVersion, "log version", "version", public),
    # Only the role `admin` may read the limits.
    Rule(SetLimits, "admin.set_limits"),

    Rule(lock.Acquire, "lock.acquire", "key"),
    Rule(lock.AcquireMany, "lock.acquire_many", "locks"),
    Rule(lock.Release, "lock.release", "key"),
    Rule(lock.Renew, "lock.renew", "key"),
    Rule(lock.ForceRelease, "lock.force_release", "key"),
    Rule(lock.CancelWait, "lock.cancel_wait", "key"),
    Rule(lock.CancelWaits, "lock.cancel_wait", "waits"),
    Rule(lock.DropWaiters, "lock.drop_waiters", "node", public),

    Rule(queue.Enqueue, "queue.enq", "queue"),
    Rule(queue.EnqueueBatch, "queue.enq_batch", "messages"),
    Rule(queue.Dequeue, "queue.deq", "queue"),
    Rule(queue.Receive, "queue.receive", "queue"),
    Rule(queue.Pop, "queue.pop", "queue"),
    Rule(queue.Ack, "queue.ack", "msg_id", _message),
    Rule(queue.AckBatch, "queue.ack_batch", "messages", _message),
    Rule(queue.AckThen, "queue.ack", "msg_id", _message),
    Rule(queue.Nack, "queue.nack", "msg_id", _message),
    Rule(queue.GiveBack, "queue.give_back", "deliveries", _message),
    Rule(queue.Extend, "queue.extend", "msg_id", _message),
    Rule(queue.Reject, "queue.reject", "msg_id", _message),
    Rule(queue.Cancel, "queue.cancel", "msg_ids", _message),
    Rule(queue.Configure, "queue.config", "queue"),
    Rule(queue.ReachDate, "queue.release_due_messages"),
    Rule(queue.ReportDisk, "queue.report_disk", "node", public),
    Rule(queue.ChangeDelay, "queue.change_delay", "queue"),
    Rule(queue.Redrive, "queue.redrive", "queue"),
    Rule(queue.Purge, "queue.purge", "queue"),
    Rule(queue.Delete, "queue.delete", "queue", applies=_deletes_queue),
    Rule(sweeps.ContinueSweep, "queue.continue", "sweep_id", numbered("sweep")),
    Rule(schedules.Schedule, "queue.schedule", "name"),
    Rule(schedules.Unschedule, "queue.unschedule", "name"),
    Rule(schedules.Fire, "queue.run_schedule", "firings"),
    Rule(moves.Move, "queue.move", "queue"),
    Rule(moves.MoveOn, "queue.continue", "steps", _move),
    Rule(moves.CancelMove, "queue.cancel_move", "move_id", _move),

    Rule(cache.Put, "cache.put", "key", key),
    Rule(cache.PutMany, "cache.mput", "items", key),
    Rule(cache.Fill, "cache.get", "key", key),
    Rule(cache.FillMany, "cache.mget", "keys", key),
    Rule(cache.Delete, "cache.delete", "key", key),
    Rule(cache.Incr, "cache.incr", "key", key),
    Rule(cache.Invalidate, "cache.invalidate", "tag"),
    Rule(cache.RenewLeases, "cache.renew", "leases", key),
    Rule(cache.ReturnLeases, "cache.return_lease", "leases", key),
    # The log has the effects of Redis commands, and not their names.
    Rule(cache.ConditionalWrite, "redis.publish", "messages", channel, _has_no_keys_but("messages")),
    Rule(cache.ConditionalWrite, "redis.script", applies=_has_no_keys_but("scripts")),
    Rule(cache.ConditionalWrite, "cache.commit", "changes", key),
    Rule(cache.BeginLarge, "cache.large_commit.begin"),
    Rule(cache.StagePart, "cache.large_commit.part", "changes", key),
    Rule(cache.DecideLarge, "cache.large_commit.decide"),
    Rule(cache.SettleLarge, "cache.large_commit.settle"),
    Rule(cache.Piece, "cache.large_write.part"),
    Rule(cache.Joined, "cache.large_write", "keys", key),
    Rule(cache.Barrier, "cache.barrier"),
    Rule(cache.SetClocks, "cache.set_clocks"),
    Rule(cache.SetEviction, "cache.set_eviction"),
    Rule(cache.SetKeyEvents, "redis.set_key_events"),
    # No operation shows the patterns that clients subscribe to, or the keys that they are blocked on.
    Rule(cache.SetSubscriptions, "redis.subscriptions", "node", public),
)  # fmt: skip

_BY_OP = {rule.command.OP: [each for each in RULES if each.command.OP == rule.command.OP] for rule in RULES}


def rule_for(op: str, fields: Packed) -> Rule | None:
    return next((rule for rule in _BY_OP.get(op, ()) if rule.applies(fields)), None)
