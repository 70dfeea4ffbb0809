// Merges the nodes' reports of an election into one timeline, in which no effect comes before its cause.
//
// The clock offsets are only estimates, so the rules of Raft decide the order. The duration is measured on a single
// node's clock. `mufakat_cli/timeline.py` uses the same method, and both are tested with the same cases.

/** A step up to this long before the start is moved to the start. An earlier step is from a node that was cut off. */
const EARLY_MS_MAX = 1000;

/**
 * Returns the elections of one group. Each of the `nodes` is `{id, clockAhead, records}`, with the records of
 * `/elections`. Times are in milliseconds, by the browser's clock.
 */
export function mergeElections(nodes, voterCount) {
  const reports = nodes.flatMap(({ id, clockAhead, records }) => records.filter(isElection).map((record) => ({
    ...record,
    steps: record.steps.map((step) => ({ ...step, by: id, at: record.began_at * 1000 + clockAhead + step.after_ms })),
  })));
  const merged = Object.values(Object.groupBy(reports, ({ term }) => term)).map((those) => merge(those, voterCount))
    .sort((a, b) => a.term - b.term);
  // If the previous leader never responded to a write, the pause began before this election.
  return merged.map((each, index) => ({ ...each, continuesPause: index > 0 && !merged[index - 1].resumed }));
}

/** A node that has only lost its leader reports that leader's term. Its record is not part of that term's election. */
function isElection({ term, steps }) {
  return steps.some((each) => each.term === term && ["vote", "elected"].includes(each.step));
}

function merge(reports, voterCount) {
  const causes = causesOf(reports, voterCount);
  alignClocks(reports, causes);
  const steps = inCausalOrder(causes);
  const to = steps.find(({ step }) => step === "committed")?.at;
  const witnesses = witnessesOf(reports);
  const length = lengthOf(witnesses, reports);
  const wait = waitOf(reports);
  const from = length === null ? Math.min(...reports.map(startOf)) : to - length;
  return {
    term: reports[0].term,
    leader: reports.find(({ leader }) => leader)?.leader,
    previous: witnesses[0]?.previous_leader,
    /** True if `from` is the previous leader's last message, and not only the first known step. */
    isMeasured: length !== null,
    from,
    /** The first commit of the new leader. */
    to,
    /** The time from which clients got responses to writes again. Undefined if no node has reported it. */
    resumed: wait === null ? undefined : to + wait,
    steps: steps.map((step) => (step.at < from - EARLY_MS_MAX ? step : { ...step, at: Math.max(step.at, from) })),
  };
}

function startOf({ steps, silence_ms: silence }) {
  return steps[0].at - (silence ?? 0);
}

/** Returns the reports of the nodes that knew the latest previous leader. */
function witnessesOf(reports) {
  const knowing = reports.filter((each) => each.previous_leader);
  const latest = Math.max(...knowing.map(({ steps }) => steps[0].term));
  return knowing.filter(({ steps }) => steps[0].term === latest);
}

/**
 * Returns the time from the previous leader's last message to the first commit, or null if no node saw both. The
 * shortest measurement is the best, because a node can lose the leader early or learn of the commit late.
 */
function lengthOf(witnesses, reports) {
  const winner = reports.find(({ steps, leader }) => steps[0].by === leader)?.steps;
  const candidacy = winner?.findLast(({ step }) => step === "vote");
  // A node that was frozen reads all messages at once, so it measures less than the winner's own campaign.
  const least = candidacy ? winner.at(-1).after_ms - candidacy.after_ms : 0;
  const lengths = witnesses
    .filter(({ over, steps, silence_ms: silence }) => over && (silence !== null || steps[0].step === "transfer"))
    .map(({ steps, silence_ms: silence }) => (silence ?? 0) + steps.at(-1).after_ms)
    .filter((length) => length >= least);
  return lengths.length ? Math.min(...lengths) : null;
}

/**
 * Returns the time from the first commit until writes resumed, or null if no node has reported it. The winner's
 * measurement is the best, because the other nodes learn of both events from its messages. A node that did not vote may
 * have been frozen, and then learns of both at once.
 */
function waitOf(reports) {
  const knowing = reports.filter((each) => Number.isFinite(each.resumed_after_ms) && each.steps.some(({ step }) => step === "vote"));
  const winners = knowing.filter(({ steps, leader }) => steps[0].by === leader);
  const waits = (winners.length ? winners : knowing).map((each) => each.resumed_after_ms - each.steps.at(-1).after_ms);
  return waits.length ? Math.min(...waits) : null;
}

/** Returns a map from each step to the steps that must have happened before it. */
function causesOf(reports, voterCount) {
  const all = reports.flatMap(({ steps }) => steps).sort((a, b) => a.at - b.at);
  const atOtherNodes = ({ step, by, node, term }) => {
    const named = (name) => all.filter((each) => each.step === name && each.node === node && each.term === term && each.by !== by);
    if (!["vote", "elected", "committed"].includes(step)) return [];
    // The candidate votes, wins and commits before another node can learn of it.
    if (by !== node) return named(step).filter((each) => each.by === node);
    if (step === "vote") return [];
    // The winner needs the votes of a majority, and then a majority that follows it. The other nodes may be later.
    const votes = named("vote");
    const needed = step === "elected" ? votes : named("elected").filter((each) => votes.some((vote) => vote.by === each.by));
    return needed.slice(0, Math.floor(voterCount / 2));
  };
  return new Map(reports.flatMap(({ steps }) => steps.map(
    (step, index) => [step, [...(index ? [steps[index - 1]] : []), ...atOtherNodes(step)]])));
}

/** Delays whole reports until their steps follow their causes. This keeps the intervals that each node measured. */
function alignClocks(reports, causes) {
  for (let round = 0; round < reports.length; round += 1) {
    for (const { steps } of reports) {
      const delay = Math.max(0, ...steps.flatMap((step) => causes.get(step).map(({ at }) => at - step.at)));
      for (const step of steps) step.at += delay;
    }
  }
}

/** Sorts the steps by time, with causes first at equal times. Delays single steps if no offset fits a whole report. */
function inCausalOrder(causes) {
  const [seen, ordered] = [new Set(), []];
  const visit = (step) => {
    if (seen.has(step)) return;
    seen.add(step);
    causes.get(step).forEach(visit);
    step.at = Math.max(step.at, ...causes.get(step).map(({ at }) => at));
    ordered.push(step);
  };
  [...causes.keys()].forEach(visit);
  return ordered.sort((a, b) => a.at - b.at);
}
