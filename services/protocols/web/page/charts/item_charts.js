// Charts of one lock, one queue or one prefix of cache keys, from the samples that the nodes record.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Problem, useAnswers } from "../shared/components.js";
import { timeOfDay } from "../shared/format.js";
import { Chart } from "./line_chart.js";

/** The charts of each group's items, as [title, unit, line names by column]. */
const CHARTS = {
  lock: [["Owners", "", { holders: "holding", waiting: "waiting" }]],
  queue: [
    ["Messages", "", { ready: "ready", dead: "dead", in_flight: "in flight", delayed: "delayed" }],
    ["Rates", "per second", { enqueued_per_s: "in", delivered_per_s: "delivered", acknowledged_per_s: "done" }],
  ],
  cache: [
    ["Keys", "", { keys: "keys" }],
    ["Writes, and fills of one or more nodes", "per second", { writes_per_s: "writes", fills_per_s: "fills" }],
    ["Removals", "per second", { deleted_per_s: "deleted", expired_per_s: "expired", evicted_per_s: "evicted" }],
  ],
};
/** A line needs two samples. */
const SAMPLES_MIN = 2;

/**
 * `item` is the request body that names the item. All nodes are asked, because a node may record an item only on
 * request. The history then survives the loss of a node.
 */
export function Past({ site, group, item }) {
  const nodes = site.of(group);
  const { answers, problems } = useAnswers(site, nodes, `${group}.history`, item);
  // A node that is cut off has outdated samples. Among the others, the longest record is shown.
  const [node] = nodes.filter(({ id }) => answers[id]).sort(
    (a, b) => b.isReady(group) - a.isReady(group) || lengthOf(answers[b.id]) - lengthOf(answers[a.id]));
  if (!node) return html`<${Problem} error=${Object.values(problems)[0]} />`;
  const { seconds, ends_at: end, columns } = answers[node.id];
  const length = lengthOf(answers[node.id]);
  if (length < SAMPLES_MIN) {
    return html`<p class="note">Recording has just begun, and continues when you close the page. The chart appears in a few seconds.</p>`;
  }
  const times = Array.from({ length }, (_, index) => end + node.clockAhead / 1000 - (length - 1 - index) * seconds);
  return html`
    <div class="charts">${CHARTS[group].map(([title, unit, lines]) => html`
      <${Chart} key=${title} title=${title} unit=${unit} names=${Object.values(lines)}
        data=${[times, ...Object.keys(lines).map((column) => columns[column])]} />`)}</div>
    <p class="note">Recorded by ${node.id} since ${timeOfDay(times[0] * 1000)}, every ${seconds} s. A node keeps 15 minutes.${
      group === "lock" ? " Locks held only between samples are not shown." : ""}</p>`;
}

function lengthOf({ columns }) {
  return Object.values(columns)[0].length;
}
