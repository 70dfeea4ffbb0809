// Shows a list of elections, and a millisecond timeline of the selected election.
//
// Each node reports its own steps. Reports that ended in the same term are merged into one election. Times are
// corrected by the offset of each node's clock.

import { html } from "../vendor/htm-preact/standalone.module.js";
import { count, duration, timeOfDay } from "./format.js";
import { change } from "./route.js";
import { TITLES } from "./site.js";

const SHOWN_MAX = 50;

/** The description of each step. `by` is the reporting node, and `of` is the node that the step refers to. */
const WORDS = {
  leader_lost: (by, of) => (by === of ? `${by} no longer leads` : `${by} loses contact with ${of}`),
  transfer: (by, of) => `${by} learns that ${of} transfers leadership`,
  pre_vote: (by) => `${by} asks whether it could win (pre-vote)`,
  vote: (by, of) => (by === of ? `${by} votes for itself as candidate` : `${by} votes for ${of}`),
  leader_heard: (by, of) => `${by} hears from ${of} again`,
  elected: (by, of) => (by === of ? `${by} is elected` : `${by} follows ${of}`),
  committed: (by, of) => (by === of ? `${by} commits the first entry of its term: writes resume` : `${by} learns of the first entry`),
};
/** The role of a node after each step. It selects the colour of the node's lane. */
const AFTER = {
  leader_lost: () => "lost", transfer: () => "lost", pre_vote: () => "candidate",
  vote: (by, of) => (by === of ? "candidate" : "lost"), leader_heard: () => "follower",
  elected: (by, of) => (by === of ? "leader" : "follower"), committed: (by, of) => (by === of ? "leader" : "follower"),
};

export function Elections({ site, groups, asked }) {
  const found = groups.flatMap((group) => electionsOf(site, group)).sort((a, b) => b.from - a.from).slice(0, SHOWN_MAX);
  const chosen = found.find(({ id }) => id === asked.election) ?? found[0];
  return html`<section class="card" aria-labelledby="elections">
    <div class="title"><h2 id="elections">Elections</h2><p>as the nodes report them</p></div>
    ${found.length ? html`
      <${Picture} election=${chosen} nodes=${site.of(chosen.group).map(({ id }) => id)} />
      <div class="scroll low" tabindex="0" role="group" aria-label="The last elections"><table>
        <thead><tr><th scope="col">When</th><th scope="col">Group</th><th scope="col">Term</th><th scope="col">Leader</th>
          <th scope="col" class="number">Without a leader</th></tr></thead>
        <tbody>${found.map((each) => html`<tr key=${each.id} class=${each === chosen ? "chosen" : null}>
          <td><button class="link" aria-pressed=${each === chosen}
            onClick=${() => change({ election: each.id }, { replace: true })}>${timeOfDay(each.from)}</button></td>
          <td>${TITLES[each.group]}</td><td>${count(each.term)}</td>
          <td>${each.previous ? `${each.previous} → ` : ""}<strong>${each.leader ?? "nobody yet"}</strong></td>
          <td class="number">${each.to ? ms(each.to - each.from) : "ongoing"}</td>
        </tr>`)}</tbody>
      </table></div>` : html`<p class="quiet">None since these nodes started.</p>`}
  </section>`;
}

/** Returns the elections of a group with the steps of all nodes. Times are converted to the browser's clock. */
function electionsOf(site, group) {
  const byTerm = new Map();
  for (const node of site.of(group)) {
    for (const told of node.elections[group]?.elections ?? []) {
      const began = told.began_at * 1000 + node.clockAhead;
      const all = byTerm.get(told.term) ?? { id: `${group}-${told.term}`, group, term: told.term, steps: [], from: Infinity };
      byTerm.set(told.term, all);
      all.from = Math.min(all.from, began - (told.silence_ms ?? 0));
      all.previous ??= told.previous_leader;
      all.leader = told.leader ?? all.leader;
      all.steps.push(...told.steps.map((step) => ({ ...step, by: node.id, at: began + step.after_ms })));
    }
  }
  return [...byTerm.values()].map((each) => {
    each.steps.sort((a, b) => a.at - b.at);
    return { ...each, to: each.steps.find(({ step }) => step === "committed")?.at };
  });
}

function Picture({ election, nodes }) {
  const { steps, from } = election;
  // A node can learn the result late. The timeline omits such late steps.
  const end = Math.max(election.to ?? 0, ...steps.filter(({ step }) => step === "elected").map(({ at }) => at), from + 1);
  const to = end + (end - from) * 0.08;
  const place = (at) => `${(100 * (Math.min(at, to) - from)) / (to - from)}%`;
  const early = steps.filter(({ at }) => at <= to);
  return html`<figure>
    <figcaption>${TITLES[election.group]}, term ${count(election.term)}: ${
      election.previous ? `${election.previous} was last heard at ${timeOfDay(from, true)}` : `began at ${timeOfDay(from, true)}`}${
      election.to ? html`; <strong>${election.leader}</strong> accepted writes ${ms(election.to - from)} later` : ""}.</figcaption>
    <div class="lanes" aria-hidden="true">
      ${nodes.map((id) => html`<div class="lane-name">${id}</div><div class="lane">
        ${spans(early.filter(({ by }) => by === id), id, election, to).map(({ is, begin, finish }) => html`
          <span class="span ${is}" style=${{ left: place(begin), right: `calc(100% - ${place(finish)})` }}></span>`)}
        ${early.filter(({ by }) => by === id).map(({ step, at }) => html`
          <span class="step ${step}" style=${{ left: place(at) }}></span>`)}
      </div>`)}
      <div></div><div class="axis">${marks((to - from) * 0.94).map((mark) => html`<span style=${{ left: place(from + mark) }}>${ms(mark)}</span>`)}</div>
    </div>
    <ol class="steps">${early.map(({ step, at, by, node }) => html`<li>
      <span class="number">+${ms(at - from)}</span> ${WORDS[step]?.(by, node) ?? `${by}: ${step}`}</li>`)}</ol>
  </figure>`;
}

/** Returns the roles of a node over the timeline, as time spans. */
function spans(steps, id, election, to) {
  // A node that was down reports no steps, and a restarted node does not report losing the leader.
  const wasThere = ["leader_lost", "transfer"].includes(steps[0]?.step);
  const found = [{ is: !wasThere ? "gone" : id === election.previous ? "leader" : "follower", begin: election.from }];
  for (const { step, at, node } of steps) {
    found.at(-1).finish = at;
    found.push({ is: AFTER[step]?.(id, node) ?? "lost", begin: at });
  }
  found.at(-1).finish = to;
  return found;
}

/** Returns four to eight round tick values, in milliseconds, for an axis. */
function marks(length) {
  const rough = length / 6;
  const power = 10 ** Math.floor(Math.log10(rough));
  const step = [1, 2, 5, 10].map((factor) => factor * power).find((each) => each >= rough);
  return Array.from({ length: Math.floor(length / step) + 1 }, (_, index) => index * step);
}

function ms(length) {
  return length < 10000 ? `${Math.round(length)} ms` : duration(length / 1000);
}
