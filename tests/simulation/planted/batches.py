"""Planted bugs in job status and batches."""

from tests.simulation.planted import Bug

BUGS = (
    Bug(
        "snapshot_wakes_no_wait_for_a_job",
        "services.queue.local.awaiting:AwaitedEnds.__init__",
        "node.subscribe(RESTORED_TOPIC, self._wake_all)",
        "pass",
        group="queue",
        symptom="a request keeps waiting for a job whose end has reached its node in a snapshot",
    ),
    Bug(
        "final_message_ignores_unfinished_members",
        "services.queue.replicated.storage.batches:BatchTable.needs_verdict",
        "if batch.unfinished:",
        "if batch.unfinished > 1:",
        group="queue",
        symptom="a final job runs while the last member of its batch is unfinished",
        also=(
            (
                "services.queue.replicated.storage.batches:BatchTable.on_changed",
                "if batch.unfinished:",
                "if batch.unfinished > 1:",
            ),
        ),
    ),
)
