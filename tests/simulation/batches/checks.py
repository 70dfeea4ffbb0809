"""Checks the history of the clients, and the last statuses. Each function yields a text for each violation."""

from collections.abc import Callable, Iterator
from math import inf
from typing import Any

from tests.simulation.batches.history import Batch, Fault, History, Job, Wait

#: A wait returns this soon after another client has learned of the end, if there is no fault.
PROMPT_S = 0.2
#: A node that stops or is cut off ends its waits this soon. For a cut, that is an election timeout and
#: `LEADERLESS_SECONDS`, or a request timeout.
FAILS_WITHIN_S = {"stop": 1.0, "long cut": 6.0}

#: The last answer for each job and batch, by name.
Shown = dict[str, dict[str, Any]]


def check_jobs(history: History, shown: Shown) -> Iterator[str]:
    """A job exists once and is acknowledged once. So a final job was not released twice."""
    for job in [each for each in history.jobs.values() if each.ids]:
        status = shown[job.name]
        if len(job.ids) > 1 or len(job.acks) > 1:
            yield f"{job.name} has the ids {job.ids} and {len(job.acks)} acks"
        if any(began_s > job.settled_s for began_s, _ in job.deliveries):
            yield f"{job.name} was delivered after its ack"
        if not status["ended"] or status["state"] not in _possible_states(job):
            yield f"{job.name} is {status['state']} after {len(job.acks)} acks"
        if any(each not in [result for _, result, _ in job.acks] for each in job.results):
            yield f"{job.name} has shown a result that its ack did not have"
        if status["state"] == "done" and any(each not in (None, status.get("progress")) for *_, each in job.acks):
            yield f"{job.name} has the progress {status.get('progress')}"


def _possible_states(job: Job) -> set[str]:
    """The ack of a job that was cancelled in flight succeeds too."""
    is_cancelled = _cancelled_s(job.batch) < inf or (not job.when and job.ending_s < job.settled_s)
    states = {"done"} if job.acks else {"dead", "skipped"} if job.when else {"dead"}
    return states | {"cancelled"} if is_cancelled else states


def _cancelled_s(batch: Batch | None) -> float:
    return min([each.cancelled_s for each in batch.lineage]) if batch else inf


def check_no_early_release(history: History, shown: Shown) -> Iterator[str]:
    """Before a final job runs, the members have ended, and so have all jobs of the child batches."""
    for final in [each for each in history.jobs.values() if each.when and each.deliveries]:
        delivered_s, redriven_s = min(end_s for _, end_s in final.deliveries), final.batch.lineage[-1].redriven_s
        for job, known_s in _awaited_jobs(history, final.batch):
            if final.when == "succeeded":
                is_over = shown[job.name]["state"] == "done" and any(each[0] < delivered_s for each in job.acks)
            else:
                # A redrive can add jobs to a batch that has failed before.
                is_over = known_s > redriven_s or min(job.ending_s, _cancelled_s(job.batch)) < delivered_s
            if not is_over:
                yield f"{final.name} was delivered at {delivered_s}, before the end of {job.name}"


def _awaited_jobs(history: History, batch: Batch) -> Iterator[tuple[Job, float]]:
    """Yields each job with a time at which it could run."""
    for job in history.jobs.values():
        if job.ids and job.batch and batch in job.batch.lineage:
            if not job.when:
                yield job, job.known_s
            elif job.batch is not batch and job.deliveries:
                yield job, min(end_s for _, end_s in job.deliveries)


def check_verdicts(history: History, shown: Shown) -> Iterator[str]:
    """Each batch has the members that the clients have added, and has released the final jobs of its verdict."""
    for batch in history.batches.values():
        jobs = [each for each in history.jobs.values() if each.ids and each.batch is batch]
        done = {each.name: shown[each.name]["state"] == "done" for each in jobs if not each.when}
        done |= {each.name: _is_done(shown[each.name]) for each in history.batches.values() if each.parent is batch}
        told, verdict = shown[batch.name], "succeeded" if all(done.values()) else "failed"
        counts = {"members": len(done), "unfinished": 0, "done": sum(done.values())}
        if told["counts"] != counts | {"failed": len(done) - counts["done"]}:
            yield f"{batch.name} has the counts {told['counts']} for {done}"
        if _cancelled_s(batch) < inf:
            continue
        if told["state"] != verdict:
            yield f"{batch.name} is {told['state']} with {done}"
        for final in [each for each in jobs if each.when]:
            is_due = final.when in (verdict, "ended")
            # A batch may have failed before a redrive.
            is_allowed = is_due or (final.when == "failed" and batch.lineage[-1].redriven_s < inf)
            if not (is_allowed if final.deliveries else not is_due):
                yield f"{final.name} has {len(final.deliveries)} deliveries, and its batch has {verdict}"


def _is_done(child: dict[str, Any]) -> bool:
    return child["state"] == "succeeded" and all(each["state"] in ("done", "skipped") for each in child["final"])


def check_waits(history: History, count: Callable[[str], None]) -> Iterator[str]:
    for wait in history.waits:
        faults = [each for each in history.faults if each.began_s < wait.ended_s and wait.began_s < each.recovered_s]
        own = [each for each in faults if wait.node in each.nodes]
        text = f"the wait for {wait.target.name} at {wait.node} from {wait.began_s} to {wait.ended_s}"
        if any(each.kind.startswith("power") for each in own):
            # Nothing tells the client that its connection is dead.
            continue
        if not (wait.answer["ended"] if wait.answer else faults):
            yield f"{text} has ended without a cause: {wait.answer}"
        if wait.ended_s > _due_s(wait, faults) or wait.ended_s == inf:
            yield f"{text} is late for the end at {wait.target.settled_s}"
        for fault in own:
            if fault.kind in FAILS_WITHIN_S:
                due_s = max(wait.began_s, fault.began_s) + FAILS_WITHIN_S[fault.kind]
                if due_s < min(wait.ended_s, fault.healed_s):
                    yield f"{text} has outlasted {fault}"
                elif wait.answer is None and wait.began_s < fault.began_s:
                    count(f"wait fails in a {fault.kind}")
            elif wait.answer and fault.has_installed_snapshot and _has_missed_end(wait, fault):
                count("wait ends through a snapshot")


def _due_s(wait: Wait, faults: list[Fault]) -> float:
    due_s = max(wait.began_s, wait.target.settled_s) + PROMPT_S
    for fault in faults:
        if fault.began_s < due_s:
            due_s = max(due_s, fault.recovered_s + PROMPT_S)
    return due_s


def _has_missed_end(wait: Wait, fault: Fault) -> bool:
    return wait.began_s < fault.began_s < wait.target.settled_s < fault.healed_s < wait.ended_s
