"""Compares the status of jobs and batches with a naive model, on random histories."""

from collections import Counter

import pytest

from mufakat_server.services.queue.replicated import machine
from mufakat_server.services.queue.replicated.model.limits import TRACKED_COST
from mufakat_server.services.queue.replicated.sweeps import scanning
from tests.services.queue.jobs_history import History
from tests.simulation.planted import Bug, planted
from tests.tiers import seeds

STEPS = 500
RARE = {
    "added by a member", "added by a descendant", "bad_request", "batch_cancelled", "batch_closed", "quota",
    "known key", "kept id of a moved or ended job", "succeeded", "failed", "cancelled", "idle", "deferred",
    "reopened", "parent reopened", "closed after its idle day", "reused name", "waits again",
    "released after a redrive", "released final runs again", "redriven final gives up", "moved member",
    "leftover member", "timeout", "forwarded again", "full dead-letter queue", "redriven in a dead-letter queue",
    "sent back by id", "result", "result missing: no space", "result missing: too large", "new leader", "retried pop",
    *(f"record {end}" for end in ("done", "dead", "cancelled", "expired", "purged", "skipped")),
}  # fmt: skip

_IN = "services.queue.replicated."
BUGS = (
    Bug("final_is_released_twice", _IN + "batches.advancing:_release", "waits=False", "waits=True"),
    Bug("moved_final_starts_early", _IN + "storage.store:QueueStore.transfer", "state=WAITING", "state=READY"),
    Bug(
        "child_ends_before_its_finals",
        _IN + "storage.batches:Batch.outcome",
        "UNFINISHED in finals or",
        "not self.verdict or",
    ),
    Bug(
        "redrive_leaves_the_verdict",
        _IN + "storage.batches:BatchTable.on_changed",
        'batch.verdict, batch.ended_ms = "", 0',
        "pass",
    ),
    Bug("snapshot_shares_outcomes", _IN + "storage.batches:BatchTable.writable", "outcomes.copy()", "outcomes"),
    Bug("deferred_verdict_has_no_entry", _IN + "batches.advancing:next_due_ms", "table.unjudged or ", ""),
    Bug("cancellation_skips_a_member", _IN + "batches.advancing:_cancel_next", "place + 1", "place + 2"),
    Bug(
        "dead_letter_is_not_announced",
        _IN + "life_cycle.transitions:_keep_dead",
        "store.ended.append(message_id)",
        "pass",
    ),
    Bug("popped_payload_has_two_owners", _IN + "machine:QueueMachine.to_store", "not in store.messages", "> 0"),
)


def run(seed: int) -> Counter[str]:
    """Two of three histories have such small steps that most work continues in later entries."""
    with pytest.MonkeyPatch.context() as patch:
        if seed % 3 != 2:
            patch.setattr(scanning, "SWEEP_PER_ENTRY_MAX", TRACKED_COST * (1 + seed % 2))
        if seed % 3 == 0:
            patch.setattr(machine, "BATCH_STEPS_MAX", 1 + seed % 2)
            patch.setattr(machine, "BATCH_STEPS_BEFORE_COMMAND_MAX", seed % 2)
        history = History(seed)
        history.run(STEPS)
    return +history.replicas.model.seen


@seeds(3, nightly=200)
def test_every_status_and_count_matches_the_model(seed):
    run(seed)


@pytest.mark.nightly
def test_the_histories_reach_the_rare_situations():
    missing, seed = set(RARE), 0
    while missing and seed < 40:
        missing, seed = missing - run(seed).keys(), seed + 1

    assert missing == set()


@pytest.mark.nightly
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_the_model_finds_a_planted_bug(bug):
    with planted(bug), pytest.raises(AssertionError):
        for seed in range(20):
            run(seed)
