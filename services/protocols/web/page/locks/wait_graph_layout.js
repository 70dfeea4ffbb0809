// Places the boxes and arrows of the wait-for graph within a given width, so that no blocker is out of sight.

import dagre from "../../vendor/dagre/dagre.esm.js";
import { visible } from "../shared/names.js";

export const BOX_HEIGHT = 34;
const BOX_WIDTH_MIN = 56;
const BOX_PADDING = 28;
const MARGIN = 8;
/** A multiple of the dash pattern's length. Otherwise, dashed lines that share a lane would look solid. */
const ROW_HEIGHT = 54;
const LANE_WIDTH = 18;
/** Lines enter a box above its centre and leave below it, so that they do not overlap. */
const ARROW_OFFSET = 5;
const LETTER_HEIGHT = 13;
/** Canvas context for measuring text. Some characters are twice as wide as others. */
const ruler = document.createElement("canvas").getContext("2d");

/**
 * Returns `{width, height, boxes, arrows}`. An owner points to the lock that it waits for, and a lock points to its
 * holders. The boxes are in reading order, which is also the tab order.
 */
export function lay(nodes, edges, widthMax) {
  ruler.font = `${LETTER_HEIGHT}px ${getComputedStyle(document.body).fontFamily}`;
  const named = nodes.map(({ kind, name }) => ({ id: `${kind} ${name}`, kind, name }));
  const arrows = edges.map(({ owner, key, relation, mode }) => {
    const ends = [`owner ${owner}`, `lock ${key}`];
    const [from, to] = relation === "waits" ? ends : ends.reverse();
    return { from, to, relation, mode };
  });
  const wide = leftToRight(named, arrows, widthMax);
  return wide.width <= widthMax ? wide : column(named, arrows, widthMax);
}

function leftToRight(nodes, arrows, widthMax) {
  const graph = new dagre.graphlib.Graph({ multigraph: true });
  graph.setGraph({ rankdir: "LR", nodesep: 18, ranksep: 46, marginx: MARGIN, marginy: MARGIN });
  nodes.forEach((node) => graph.setNode(node.id, boxOf(node, widthMax)));
  arrows.forEach((arrow) => graph.setEdge(arrow.from, arrow.to, {}, arrow.relation));
  dagre.layout(graph);
  const { width, height } = graph.graph();
  return {
    width: Math.ceil(width),
    height: Math.ceil(height),
    boxes: graph.nodes().map((id) => graph.node(id)).sort((a, b) => a.x - b.x || a.y - b.y),
    arrows: arrows.map((arrow) => ({ ...arrow, path: curve(graph.edge(arrow.from, arrow.to, arrow.relation).points) })),
  };
}

/** Gives each box its own row, which fits any graph into any width. Arrows that skip rows run in lanes on the left. */
function column(nodes, arrows, width) {
  const rows = rowsOf(nodes, arrows);
  const isStraight = ({ from, to }) => rows.get(to) === rows.get(from) + 1;
  const lanes = lanesOf(arrows.filter((arrow) => !isStraight(arrow)), rows);
  const laneCount = Math.max(0, ...lanes.values());
  const gutter = Math.min(laneCount * LANE_WIDTH, width / 3);
  const left = MARGIN + gutter;
  const y = (id) => MARGIN + BOX_HEIGHT / 2 + rows.get(id) * ROW_HEIGHT;
  const pathOf = ({ from, to }) => (isStraight({ from, to })
    ? `M${left + BOX_WIDTH_MIN / 2} ${y(from) + BOX_HEIGHT / 2}V${y(to) - BOX_HEIGHT / 2}`
    : `M${left} ${y(from) + ARROW_OFFSET}H${left - (gutter * lanes.get(to)) / laneCount}V${y(to) - ARROW_OFFSET}H${left}`);
  return {
    width,
    height: 2 * MARGIN + BOX_HEIGHT + (rows.size - 1) * ROW_HEIGHT,
    boxes: nodes.map((node) => boxOf(node, width - left - MARGIN))
      .map((box) => ({ ...box, x: left + box.width / 2, y: y(box.id) })).sort((a, b) => a.y - b.y),
    arrows: arrows.map((arrow) => ({ ...arrow, path: pathOf(arrow) })),
  };
}

/** Returns the row of each id. A box follows everything that waits for it, so a chain ends with its blocker. */
function rowsOf(nodes, arrows) {
  const rows = new Map();
  const seen = new Set();
  const place = (id) => {
    if (seen.has(id)) return;
    seen.add(id);
    arrows.filter(({ to }) => to === id).forEach(({ from }) => place(from));
    rows.set(id, rows.size);
  };
  const ids = nodes.map(({ id }) => id);
  const blockers = ids.filter((id) => !arrows.some(({ from }) => from === id));
  // An owner that waits for its own lock forms a cycle, which may lead to no blocker.
  [...blockers, ...ids].forEach(place);
  return rows;
}

/** Returns the lane of each arrow's target, counted from 1. Targets share a lane only if their arrows do not overlap. */
function lanesOf(arrows, rows) {
  const spans = [...Map.groupBy(arrows, ({ to }) => to)].map(([to, incoming]) => {
    const touched = [rows.get(to), ...incoming.map(({ from }) => rows.get(from))];
    return { to, first: Math.min(...touched), last: Math.max(...touched) };
  });
  const lanes = new Map();
  const lastRows = [];
  for (const { to, first, last } of spans.sort((a, b) => a.last - b.last)) {
    const free = lastRows.findIndex((row) => row < first);
    const lane = free < 0 ? lastRows.length : free;
    lastRows[lane] = last;
    lanes.set(to, lane + 1);
  }
  return lanes;
}

/** A name that does not fit loses its middle, because similar names often differ only at the end. */
function boxOf(node, widthMax) {
  const widthOf = (text) => ruler.measureText(text).width + BOX_PADDING;
  let label = visible(node.name);
  const letters = [...label];
  for (let kept = Math.floor((letters.length * widthMax) / widthOf(label) / 2); kept > 0 && widthOf(label) > widthMax; kept -= 1) {
    label = [...letters.slice(0, kept), "…", ...letters.slice(-kept)].join("");
  }
  return { ...node, label, width: Math.max(BOX_WIDTH_MIN, widthOf(label)), height: BOX_HEIGHT };
}

/** Returns an SVG path for a smooth line through the points. */
function curve([first, ...others]) {
  const middles = others.slice(0, -1).map((point, index) => {
    const next = others[index + 1];
    return `Q${point.x} ${point.y} ${(point.x + next.x) / 2} ${(point.y + next.y) / 2}`;
  });
  const last = others.at(-1);
  return `M${first.x} ${first.y}${middles.join("")}L${last.x} ${last.y}`;
}
