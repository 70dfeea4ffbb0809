"""Assigns each command to the function that applies it."""

from mufakat_server.services.base.replicated.command import Command, Handler

from .admission.capacity import Capacity
from .batches.apply import cancel_batch, close_batch, open_batch
from .batches.commands import CancelBatch, CloseBatch, OpenBatch
from .features import Features
from .life_cycle import configuring, delays
from .life_cycle.dequeuing import Dequeuer
from .life_cycle.ending import Finisher
from .life_cycle.sending import Sender
from .model import commands
from .moves.apply import cancel_move, move, move_on
from .moves.commands import CancelMove, Move, MoveOn
from .schedules.apply import fire, pause, prune, resume, schedule, unschedule
from .schedules.commands import Fire, PauseSchedule, Prune, ResumeSchedule, Schedule, Unschedule
from .storage.store import QueueStore
from .sweeps import old, steps
from .sweeps.apply import continue_sweep, redrive, start_sweep
from .sweeps.commands import ContinueSweep, StartSweep


def handlers_of(
    store: QueueStore, features: Features, capacity: Capacity, dequeuer: Dequeuer
) -> dict[type[Command], Handler]:
    sender, finisher = Sender(store, capacity), Finisher(store, capacity)
    moves, schedules, sweeps = features.moves, features.schedules, features.sweeps
    return dict(
        (
            commands.Enqueue.handled_by(sender.enqueue),
            commands.EnqueueBatch.handled_by(sender.enqueue_batch),
            commands.Dequeue.handled_by(dequeuer.dequeue),
            commands.Receive.handled_by(dequeuer.dequeue),
            commands.DequeueFromSet.handled_by(dequeuer.dequeue_from_set),
            commands.Pop.handled_by(dequeuer.pop),
            commands.Ack.handled_by(finisher.ack),
            commands.AckBatch.handled_by(finisher.ack_batch),
            commands.AckThen.handled_by(finisher.ack_then),
            commands.Nack.handled_by(finisher.nack),
            commands.GiveBack.handled_by(finisher.give_back),
            commands.Extend.handled_by(finisher.extend),
            commands.Reject.handled_by(finisher.reject),
            commands.Cancel.handled_by(finisher.cancel),
            commands.Configure.handled_by(
                lambda context, command: configuring.configure(store, capacity, context, command)
            ),
            commands.ConfigureGroup.handled_by(
                lambda context, command: configuring.configure_group(store, capacity, command)
            ),
            commands.KeepQueues.handled_by(lambda context, command: configuring.keep_queues(store, context, command)),
            commands.Redrive.handled_by(lambda context, command: redrive(store, context, command)),
            commands.Purge.handled_by(lambda context, command: steps.purge(store, context, command)),
            commands.Delete.handled_by(lambda context, command: old.delete(store, context, command)),
            commands.ChangeDelay.handled_by(lambda context, command: delays.change_delay(store, context, command)),
            commands.ReachDate.handled_by(lambda context, command: delays.reach_date(store, context, command)),
            commands.ReportDisk.handled_by(lambda context, command: {"ok": True}),
            Schedule.handled_by(lambda context, command: schedule(store, schedules, command)),
            Unschedule.handled_by(lambda context, command: unschedule(store, schedules, command)),
            PauseSchedule.handled_by(lambda context, command: pause(schedules, command)),
            ResumeSchedule.handled_by(lambda context, command: resume(schedules, command)),
            Prune.handled_by(lambda context, command: prune(store, schedules, context, command)),
            Fire.handled_by(lambda context, command: fire(store, capacity, schedules, context, command)),
            Move.handled_by(lambda context, command: move(store, capacity, moves, context, command)),
            MoveOn.handled_by(lambda context, command: move_on(store, moves, context, command)),
            CancelMove.handled_by(lambda context, command: cancel_move(store, moves, command)),
            OpenBatch.handled_by(lambda context, command: open_batch(store, capacity, context, command)),
            CloseBatch.handled_by(lambda context, command: close_batch(store, context, command)),
            CancelBatch.handled_by(lambda context, command: cancel_batch(store, context, command)),
            StartSweep.handled_by(lambda context, command: start_sweep(store, sweeps, context, command)),
            ContinueSweep.handled_by(lambda context, command: continue_sweep(store, sweeps, context, command)),
        )
    )
