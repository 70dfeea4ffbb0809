// Charts of the last 15 minutes, from the samples that each node records.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { TITLES } from "../connection/site.js";
import { Problem } from "../shared/components.js";
import { Chart } from "./line_chart.js";
import { useHistories } from "./metric_history.js";

/** The charts of each group, as [title, unit, history column]. */
const CHARTS = {
  lock: [
    ["Requests", "per second", "lock.requests_per_s"], ["Write latency, p99", "ms", "lock.write_p99_ms"],
    ["Locks held", "", "lock.held"], ["Owners waiting", "", "lock.waiting"],
  ],
  queue: [
    ["Requests", "per second", "queue.requests_per_s"], ["Write latency, p99", "ms", "queue.write_p99_ms"],
    ["Messages ready", "", "queue.depth"], ["Dead letters", "", "queue.dead"],
  ],
  cache: [
    ["Requests", "per second", "cache.requests_per_s"], ["Write latency, p99", "ms", "cache.write_p99_ms"],
    ["Hits", "per second", "cache.hits_per_s"], ["Misses", "per second", "cache.misses_per_s"],
  ],
};

export function Charts({ site }) {
  const { histories, problem } = useHistories(site);
  return html`
    <h1>Charts</h1>
    <${Problem} error=${problem} />
    ${site.groups.map((group) => html`
      <section class="card" key=${group} aria-labelledby="charts-${group}">
        <div class="title"><h2 id="charts-${group}">${TITLES[group]}</h2><p>the last 15 minutes, one line per node</p></div>
        <div class="charts">${CHARTS[group].map(([title, unit, column]) => html`
          <${Chart} key=${column} title=${title} unit=${unit} ...${joined(site.of(group), histories, column)} />`)}</div>
      </section>`)}`;
}

/**
 * Aligns one column of several nodes on a common time axis. Samples that end at about the same time share an x
 * value. A node without a sample for an x value has `undefined`.
 */
function joined(nodes, histories, column) {
  const known = nodes.filter(({ id }) => histories[id]?.columns[column]);
  const values = new Map();
  known.forEach(({ id, clockAhead }, line) => {
    const { seconds, ends_at: end, columns } = histories[id];
    const last = Math.round((end + clockAhead / 1000) / seconds);
    columns[column].forEach((value, index, all) => {
      const at = (last - (all.length - 1 - index)) * seconds;
      if (!values.has(at)) values.set(at, []);
      values.get(at)[line] = value;
    });
  });
  const times = [...values.keys()].sort((a, b) => a - b);
  return { names: known.map(({ id }) => id), data: [times, ...known.map((_, line) => times.map((at) => values.get(at)[line]))] };
}
