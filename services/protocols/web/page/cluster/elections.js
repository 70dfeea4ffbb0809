// Shows the latest leader changes, a list of elections, and a millisecond timeline of the selected election.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { TITLES } from "../connection/site.js";
import { Legend } from "../shared/components.js";
import { count, duration, timeOfDay } from "../shared/format.js";
import { change } from "../shared/route.js";
import { mergeElections } from "./election_timeline.js";

const SHOWN_MAX = 50;
/** A leader change stays at the top of the page for this long. */
const RECENT_MS = 5 * 60_000;
/** The timeline omits a node that learns the result later than this, for example after a restart. */
const LATE_MS_MAX = 1000;

/** The description of each step. `by` is the reporting node, and `of` is the node that the step refers to. */
const WORDS = {
  leader_lost: (by, of) => (by === of ? `${by} no longer leads` : `${by} loses contact with ${of}`),
  transfer: (by, of) => `${by} learns that ${of} transfers leadership`,
  pre_vote: (by) => `${by} asks whether it could win (pre-vote)`,
  vote: (by, of) => (by === of ? `${by} votes for itself as candidate` : `${by} votes for ${of}`),
  leader_heard: (by, of) => `${by} hears from ${of} again`,
  elected: (by, of) => (by === of ? `${by} is elected` : `${by} follows ${of}`),
  committed: (by, of) => (by === of ? `${by} commits the first entry of its term` : `${by} learns of the first entry`),
  resumed: (by) => `${by} responds to writes`,
};
/** The role of a node after each step. It selects the colour of the node's lane. */
const AFTER = {
  leader_lost: () => "lost", transfer: () => "lost", pre_vote: () => "candidate",
  vote: (by, of) => (by === of ? "candidate" : "lost"), leader_heard: () => "follower",
  elected: (by, of) => (by === of ? "waiting" : "follower"), committed: (by, of) => (by === of ? "waiting" : "follower"),
  resumed: () => "leader",
};

const LEGEND = {
  leader: "leader", waiting: "leader, but writes still wait", candidate: "candidate", follower: "follower",
  lost: "waits for a leader", gone: "down, or no report", tick: "a step",
};

/** Returns the elections of all groups, newest first. */
export function electionsOf(site) {
  return site.groups.flatMap((group) => {
    const nodes = site.of(group).map(({ id, clockAhead, elections }) => ({ id, clockAhead, records: elections[group]?.elections ?? [] }));
    const voters = site.reporting(group)[0]?.status.groups[group].voters ?? nodes;
    return mergeElections(nodes, voters.length).map((each) => ({ ...each, group, id: `${group}-${each.term}` }));
  }).sort((a, b) => b.from - a.from);
}

/** Says who took over each group recently, and how long writes paused. `leaders` has the current leader of each group. */
export function Takeovers({ elections, leaders }) {
  const isLatest = ({ group, term }) => !elections.some((each) => each.group === group && each.term > term);
  // Only the winner knows when writes resumed, so the message waits for its report.
  const isWon = ({ group, steps }) => steps.some(({ step, by, node }) => step === "committed" && by === node && by === leaders[group]);
  const recent = elections.filter((each) => each.previous && Date.now() - each.to < RECENT_MS && isWon(each) && isLatest(each));
  const show = (id) => {
    change({ election: id }, { replace: true });
    const heading = document.getElementById("elections");
    heading.focus();
    heading.scrollIntoView();
  };
  return html`<div aria-live="polite">${recent.map((each) => html`
    <p class="summary takeover" key=${each.id}>
      <span>${TITLES[each.group]}: <strong>${each.leader}</strong> ${
        each.leader === each.previous ? "was elected again" : `took over from ${each.previous}`} at ${timeOfDay(each.to)}.${
        " "}Writes paused for <strong class="unbroken">${pauseOf(each, "at least")}</strong>.</span>
      <button class="link" onClick=${() => show(each.id)}>Show the timeline</button>
    </p>`)}</div>`;
}

/** Returns how long writes paused. If the start or the end is unknown, the text begins with `atLeast`. */
function pauseOf({ from, to, resumed, isMeasured, continuesPause }, atLeast) {
  return `${isMeasured && resumed && !continuesPause ? "" : `${atLeast} `}${ms((resumed ?? to) - from)}`;
}

export function Elections({ site, elections, asked }) {
  const found = elections.slice(0, SHOWN_MAX);
  const chosen = found.find(({ id }) => id === asked.election) ?? found[0];
  return html`<section class="card" aria-labelledby="elections">
    <div class="title"><h2 id="elections" tabindex="-1">Elections</h2><p>as the nodes report them</p></div>
    ${found.length ? html`
      <${Picture} election=${chosen} nodes=${site.of(chosen.group).map(({ id }) => id)} />
      <div class="scroll low" tabindex="0" role="group" aria-label="The last elections"><table class="elections stacked">
        <thead><tr><th scope="col">When</th><th scope="col">Group</th><th scope="col">Term</th><th scope="col">Leader</th>
          <th scope="col" class="number">Writes paused</th></tr></thead>
        <tbody>${found.map((each) => html`<tr key=${each.id} class=${each === chosen ? "chosen" : null}>
          <td data-name="When"><button class="link" aria-pressed=${each === chosen}
            onClick=${() => change({ election: each.id }, { replace: true })}>${timeOfDay(each.from)}</button></td>
          <td data-name="Group">${TITLES[each.group]}</td><td data-name="Term">${count(each.term)}</td>
          <td data-name="Leader">${each.previous ? `${each.previous} → ` : ""}<strong>${each.leader ?? "nobody yet"}</strong></td>
          <td class="number" data-name="Writes paused">${each.to ? pauseOf(each, "≥") : "ongoing"}</td>
        </tr>`)}</tbody>
      </table></div>` : html`<p class="quiet">None since these nodes started.</p>`}
  </section>`;
}

function Picture({ election, nodes }) {
  const { from, resumed, leader } = election;
  const steps = [...election.steps, ...(resumed ? [{ step: "resumed", at: resumed, by: leader, node: leader }] : [])];
  const early = steps.filter(({ at }) => at <= (resumed ?? election.to ?? Infinity) + LATE_MS_MAX).sort((a, b) => a.at - b.at);
  const end = Math.max(early.at(-1).at, from + 1);
  const to = end + (end - from) * 0.08;
  const place = (at) => `${(100 * (Math.max(at, from) - from)) / (to - from)}%`;
  const offset = (at) => `${at < from ? "−" : "+"}${ms(Math.abs(at - from))}`;
  return html`<figure>
    <figcaption>${TITLES[election.group]}, term ${count(election.term)}: ${
      election.isMeasured ? `${election.previous} was last heard at ${timeOfDay(from, true)}` : `began at ${timeOfDay(from, true)}`}.${" "}
      <${Outcome} election=${election} /></figcaption>
    <div class="lanes" aria-hidden="true">
      ${nodes.map((id) => html`<div class="lane-name">${id}</div><div class="lane">
        ${spans(early.filter(({ by }) => by === id), id, election, to).map(({ is, begin, finish }) => html`
          <span class="span ${is}" style=${{ left: place(begin), right: `calc(100% - ${place(finish)})` }}></span>`)}
        ${early.filter(({ by }) => by === id).map(({ step, at }) => html`
          <span class="step ${step}" style=${{ left: place(at) }}></span>`)}
      </div>`)}
      <div></div><div class="axis">${marks((to - from) * 0.82).map((mark) => html`<span style=${{ left: place(from + mark) }}>${ms(mark)}</span>`)}</div>
    </div>
    <${Legend} label="Legend of the timeline" meanings=${LEGEND} />
    <ol class="steps">${withoutRepeats(early).map(({ step, at, by, node, until }) => html`<li>
      <span class="number">${offset(at)}</span> ${WORDS[step]?.(by, node) ?? `${by}: ${step}`}${
        until ? `, repeatedly until ${offset(until)}` : ""}</li>`)}</ol>
  </figure>`;
}

function Outcome({ election: { group, leader, from, to, resumed } }) {
  if (!to) return null;
  const first = html`<strong>${leader}</strong> committed its first entry ${ms(to - from)} later`;
  if (!resumed) return html`${first}. No node has reported when writes resumed.`;
  return html`${first}, and responded to writes after <strong class="unbroken">${ms(resumed - from)}</strong>.${
    group === "cache" ? " A new cache leader waits as long as a node might still serve old values under a read lease." : ""}`;
}

/** Merges the consecutive pre-votes of each node. A node without a majority repeats them for the whole outage. */
function withoutRepeats(steps) {
  const kept = [];
  for (const each of steps) {
    const last = kept.findLast(({ by }) => by === each.by);
    if (each.step === "pre_vote" && last?.step === "pre_vote") last.until = each.at;
    else kept.push({ ...each });
  }
  return kept;
}

/** Returns the roles of a node over the timeline, as time spans. */
function spans(steps, id, election, to) {
  // A node that was down reports no steps, and a restarted node does not report losing the leader.
  const wasThere = ["leader_lost", "transfer"].includes(steps[0]?.step);
  const found = [{ is: !wasThere ? "gone" : id === election.previous ? "leader" : "follower", begin: election.from }];
  for (const { step, at, node } of steps) {
    found.at(-1).finish = at;
    const is = AFTER[step]?.(id, node) ?? "lost";
    // Without a report, it is unknown how long writes waited.
    found.push({ is: is === "waiting" && !election.resumed ? "leader" : is, begin: at });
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
