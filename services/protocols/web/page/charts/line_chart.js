// Draws one line chart over time.

import uPlot from "../../vendor/uplot/uPlot.esm.js";
import { html, render, useEffect, useRef } from "../../vendor/htm-preact/standalone.module.js";
import { count, timeOfDay } from "../shared/format.js";

const HEIGHT = 170;
/** Width of a time label. A label is centred on its time, so the last one can extend beyond the plot by half. */
const LABEL_WIDTH = 64;
/** Line colours, in the order of the names. The lines also have different dash patterns. */
const COLOURS = ["--leader", "--m", "--e", "--warned", "--quiet"];
const DASHES = [[], [7, 4], [2, 3], [10, 3, 2, 3], [1, 5]];

function number(value) {
  return value === null || value === undefined ? "–" : count(Math.round(value * 10) / 10);
}

/** Returns the indexes of values that have a gap on both sides. They are drawn as dots. */
function alone({ data }, line) {
  const isNone = (at) => (data[line][at] ?? null) === null;
  return data[0].map((_, at) => at).filter((at) => !isNone(at) && isNone(at - 1) && isNone(at + 1));
}

/** `data` has the times in seconds since 1970, and then the values of each of `names`. */
export function Chart({ title, unit, names, data }) {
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
        // Without the pointer on the chart, the legend shows the newest value.
        value: (self, value, line, at) => number(at === null ? self.data[line].at(-1) : value),
      };
    });
    place.current.style.color = "";
    const drawn = new uPlot({
      width: place.current.clientWidth, height: HEIGHT, legend: { live: true, markers: { width: 0 } },
      padding: [null, LABEL_WIDTH / 2, null, null],
      scales: { y: { range: (_, low, high) => [0, Math.max(high ?? 0, 1) * 1.1] } },
      axes: [{ ...axis, values: (_, times) => times.map((at) => timeOfDay(at * 1000)), space: 80, size: 30 }, { ...axis, size: 55 }],
      series: [{ value: (_, at) => (at ? timeOfDay(at * 1000) : "latest") }, ...series],
    }, data, place.current);
    // uPlot's own markers are boxes, which show only the colour. The first marker belongs to the time.
    const markers = [...drawn.root.querySelectorAll(".u-marker")].slice(1);
    series.forEach(({ stroke, dash }, line) => render(html`<svg viewBox="0 0 28 8" aria-hidden="true">
      <path d="M0 4H28" stroke=${stroke} stroke-width="2" stroke-dasharray=${dash.join(" ")} /></svg>`, markers[line]));
    plot.current = drawn;
    const resized = new ResizeObserver(() => drawn.setSize({ width: place.current.clientWidth, height: HEIGHT }));
    resized.observe(place.current);
    return () => {
      resized.disconnect();
      drawn.destroy();
    };
  }, [names.join(), theme]);
  useEffect(() => plot.current.setData(data), [data[0].at(-1), data[0].length]);
  // Nodes take their samples at different moments, so the last time may have no sample of a line yet.
  const latest = (values) => values.slice(-2).findLast((value) => value !== undefined) ?? "nothing";
  const now = names.map((name, line) => `${name} ${latest(data[line + 1])}`).join(", ");
  return html`<figure class="chart">
    <figcaption>${title} <span class="quiet">${unit}</span><span class="unseen">: ${now}</span></figcaption>
    <div ref=${place}></div>
  </figure>`;
}
