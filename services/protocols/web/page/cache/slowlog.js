// Merges the slow logs of the cache nodes. Each node logs the Redis commands of its own clients.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Missing, useAnswers } from "../shared/components.js";
import { dateAndTime, duration, timeOfDay } from "../shared/format.js";
import { Name, visible } from "../shared/names.js";

const ROWS_MAX = 100;
const AGAIN_MS = 3000;

export function SlowLog({ site }) {
  const nodes = site.of("cache");
  const { answers, problems } = useAnswers(site, nodes, "cache.slowlog", { limit: ROWS_MAX }, AGAIN_MS);
  const logs = Object.values(answers);
  const newest = logs.flatMap(({ node, commands }) => commands.map((each) => ({ ...each, node })))
    .sort((a, b) => b.ended_at - a.ended_at || b.id - a.id).slice(0, ROWS_MAX);
  const total = logs.reduce((sum, { count }) => sum + count, 0);
  return html`<section class="card" aria-label="Slow log">
    <${Missing} what="slow commands" nodes=${nodes} problems=${problems} />
    ${newest.length ? html`<${Table} commands=${newest} />`
      : logs.length ? html`<p class="quiet">No slow Redis command is recorded.</p>` : null}
    <p class="note">${thresholdsOf(logs)}${total > ROWS_MAX ? ` The newest ${ROWS_MAX} are shown.` : ""}${
      site.prefixes ? " Your token shows only its own commands." : ""}</p>
  </section>`;
}

function thresholdsOf(logs) {
  const ruleOf = ({ threshold_s }) => (threshold_s === null ? "The slow log is off" : `The threshold is ${exact(threshold_s)}`);
  return Object.entries(Object.groupBy(logs, ruleOf))
    .map(([rule, those]) => `${rule} on ${those.map(({ node }) => node).sort().join(", ")}.`).join(" ");
}

/** With a low threshold, many commands take less than a millisecond. */
function exact(seconds) {
  return seconds < 0.001 ? `${Math.round(seconds * 1e6)} µs` : duration(seconds);
}

function Table({ commands }) {
  return html`<table class="slowlog stacked">
    <thead><tr><th scope="col">Command</th><th scope="col" class="number">Duration</th>
      ${["Ended", "Node", "Client", "User"].map((name) => html`<th scope="col">${name}</th>`)}</tr></thead>
    <tbody>${commands.map((each) => html`<tr key="${each.node} ${each.id}">
      <th scope="row">${each.words.map((word) => html`<code><bdi>${visible(word) || '""'}</bdi></code>${" "}`)}</th>
      <td class="number" data-name="Duration">${exact(each.duration_s)}</td>
      <td data-name="Ended">${when(each.ended_at * 1000)}</td>
      <td data-name="Node">${each.node}</td>
      <td data-name="Client">${each.address}${each.name ? html`<div class="quiet"><${Name} of=${each.name} /></div>` : null}</td>
      <td data-name="User">${each.user ?? "–"}</td>
    </tr>`)}</tbody>
  </table>`;
}

function when(at) {
  return new Date(at).toDateString() === new Date().toDateString() ? timeOfDay(at) : dateAndTime(at);
}
