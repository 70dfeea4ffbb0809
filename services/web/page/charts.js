// Charts of the last 15 minutes, from the samples that each node records.

import uPlot from "../vendor/uplot/uPlot.esm.js";
import { html, useEffect, useRef } from "../vendor/htm-preact/standalone.module.js";
import { timeOfDay } from "./format.js";
import { useHistories } from "./histories.js";
import { Problem } from "./parts.js";
import { GROUPS, TITLES } from "./site.js";

const HEIGHT = 170;
/** Width of a time label. A label is centred on its time, so the last one can extend beyond the plot by half. */
const LABEL_WIDTH = 64;
/** Line colours of the nodes, in the order of their ids. The lines also have different dash patterns. */
const COLOURS = ["--leader", "--m", "--e", "--warned", "--quiet"];
const DASHES = [[], [7, 4], [2, 3], [10, 3, 2, 3], [1, 5]];

/** The charts of each group, as [title, unit, history column]. */
const CHARTS = {
  lock: [
    ["Requests", "a second", "lock.requests_per_s"], ["A change takes, 99 in 100", "ms", "lock.write_p99_ms"],
    ["Locks held", "", "lock.held"], ["Owners waiting", "", "lock.waiting"],
  ],
  queue: [
    ["Requests", "a second", "queue.requests_per_s"], ["A change takes, 99 in 100", "ms", "queue.write_p99_ms"],
    ["Messages ready", "", "queue.depth"], ["Dead letters", "", "queue.dead"],
  ],
  cache: [
    ["Requests", "a second", "cache.requests_per_s"], ["A change takes, 99 in 100", "ms", "cache.write_p99_ms"],
    ["Hits", "a second", "cache.hits_per_s"], ["Misses", "a second", "cache.misses_per_s"],
  ],
};

export function Charts({ site }) {
  const { histories, problem } = useHistories(site);
  return html`
    <h1>Charts</h1>
    <${Problem} error=${problem} />
    ${GROUPS.filter((group) => site.of(group).length).map((group) => html`
      <section class="card" key=${group} aria-labelledby="charts-${group}">
        <div class="title"><h2 id="charts-${group}">${TITLES[group]}</h2><p>the last 15 minutes, a line for each node</p></div>
        <div class="charts">${CHARTS[group].map(([title, unit, column]) => html`
          <${Chart} key=${column} title=${title} unit=${unit} ...${joined(site.of(group), histories, column)} />`)}</div>
      </section>`)}`;
}

/**
 * Aligns one column of several nodes on a common time axis. Samples that end at about the same time share an x
 * value.
 */
function joined(nodes, histories, column) {
  const known = nodes.filter(({ id }) => histories[id]?.columns[column]);
  const values = new Map();
  known.forEach(({ id, clockAhead }, line) => {
    const { seconds, ends_at: end, columns } = histories[id];
    const last = Math.round((end + clockAhead / 1000) / seconds);
    columns[column].forEach((value, index, all) => {
      const at = (last - (all.length - 1 - index)) * seconds;
      if (!values.has(at)) values.set(at, Array(known.length).fill(null));
      values.get(at)[line] = value;
    });
  });
  const times = [...values.keys()].sort((a, b) => a - b);
  return { names: known.map(({ id }) => id), data: [times, ...known.map((_, line) => times.map((at) => values.get(at)[line]))] };
}

/** Returns the indexes of values that have a gap on both sides. They are drawn as dots. */
function alone({ data }, line) {
  const isNone = (at) => (data[line][at] ?? null) === null;
  return data[0].map((_, at) => at).filter((at) => !isNone(at) && isNone(at - 1) && isNone(at + 1));
}

function Chart({ title, unit, names, data }) {
  const place = useRef();
  const plot = useRef();
  const theme = document.documentElement.dataset.theme + matchMedia("(prefers-color-scheme: dark)").matches;
  useEffect(() => {
    // A canvas does not support CSS variables, so resolve them to their current values.
    const colour = (name) => {
      place.current.style.color = `var(${name})`;
      return getComputedStyle(place.current).color;
    };
    const axis = { stroke: colour("--quiet"), grid: { stroke: colour("--line"), width: 1 }, ticks: { show: false } };
    const series = names.map((label, index) => {
      const stroke = colour(COLOURS[index % COLOURS.length]);
      return {
        label, width: 1.75, stroke, dash: DASHES[index % DASHES.length], points: { show: false, filter: alone, size: 6, fill: stroke },
        value: (_, value) => (value === null ? "–" : String(Math.round(value * 10) / 10)),
      };
    });
    place.current.style.color = "";
    const drawn = new uPlot({
      width: place.current.clientWidth, height: HEIGHT, legend: { live: true }, padding: [null, LABEL_WIDTH / 2, null, null],
      scales: { y: { range: (_, low, high) => [0, Math.max(high ?? 0, 1) * 1.1] } },
      axes: [{ ...axis, values: (_, times) => times.map((at) => timeOfDay(at * 1000)), space: 80, size: 30 }, { ...axis, size: 55 }],
      series: [{ value: (_, at) => (at ? timeOfDay(at * 1000) : "–") }, ...series],
    }, data, place.current);
    plot.current = drawn;
    const resized = new ResizeObserver(() => drawn.setSize({ width: place.current.clientWidth, height: HEIGHT }));
    resized.observe(place.current);
    return () => {
      resized.disconnect();
      drawn.destroy();
    };
  }, [names.join(), theme]);
  useEffect(() => plot.current.setData(data), [data[0].at(-1), data[0].length]);
  const now = names.map((name, line) => `${name} ${data[line + 1].at(-1) ?? "nothing"}`).join(", ");
  return html`<figure class="chart">
    <figcaption>${title} <span class="quiet">${unit}</span><span class="unseen">: ${now}</span></figcaption>
    <div ref=${place}></div>
  </figure>`;
}
