// Draws the wait-for graph of locks and owners, and lists the requests that were rejected as deadlocks.

import dagre from "../vendor/dagre/dagre.esm.js";
import { html, useLayoutEffect, useMemo, useRef } from "../vendor/htm-preact/standalone.module.js";
import { duration } from "./format.js";
import { Name, visible } from "./names.js";
import { Pager, Problem, Search, useAnswer } from "./parts.js";
import { change, to, withoutEmpty } from "./route.js";

const EDGES_MAX = 100;
const HEIGHT = 34;
/** Maximum number of characters in a box. The tooltip shows the full name. */
const LETTERS_MAX = 24;
const LETTER_HEIGHT = 13;
/** Canvas context for measuring text. Some characters are twice as wide as others. */
const ruler = document.createElement("canvas").getContext("2d");

export function Graph({ site, asked }) {
  const about = asked.key ? { key: asked.key } : asked.owner ? { owner: asked.owner } : { after: asked.after };
  const { answer, problem } = useAnswer(site, "lock.graph", withoutEmpty({ ...about, limit: EDGES_MAX }));
  const centre = about.key ? `lock ${about.key}` : about.owner ? `owner ${about.owner}` : null;
  const cut = answer?.left_out ? "The graph is incomplete."
    : answer?.next || asked.after ? "The graph may continue on other pages." : null;
  return html`
    <section class="card" aria-label="Who waits for whom">
      <div class="title">
        <${Search} label="Around the lock" value=${asked.key}
          onChange=${(key) => change({ key, owner: "", after: "" }, { replace: true })} />
        <${Search} label="Around the owner" value=${asked.owner}
          onChange=${(owner) => change({ owner, key: "", after: "" }, { replace: true })} />
      </div>
      <${Problem} error=${problem} />
      ${answer && cut ? html`<p>${cut} Click a name to see its neighbours.</p>` : null}
      ${answer?.edges.length ? html`<${Picture} key=${centre} centre=${centre} nodes=${answer.nodes} edges=${answer.edges} />`
        : answer ? html`<p class="quiet">${centre ? "No holders or waiters."
          : "Nobody waits for a lock."}</p>` : null}
      <${Pager} after=${asked.after} next=${answer?.next} onGo=${(after) => change({ after })} />
    </section>
    <${Deadlocks} found=${answer?.deadlocks} />`;
}

/** Returns the URL of the graph around a lock or an owner. */
function around(kind, name) {
  return to("locks", { show: "graph", [kind === "lock" ? "key" : "owner"]: name });
}

function Around({ kind, name }) {
  return html`<a href=${around(kind, name)}><${Name} of=${name} /></a>`;
}

/** `centre` is the id of the selected lock or owner, or null. */
function Picture({ centre, nodes, edges }) {
  const drawn = useMemo(() => lay(nodes, edges), [JSON.stringify([nodes, edges.map(({ owner, key, relation, mode }) => [owner, key, relation, mode])])]);
  const frame = useRef();
  const place = useRef(null);
  const isAsked = ({ id }) => id === centre;
  useLayoutEffect(() => {
    const box = drawn.nodes.find(isAsked);
    if (!box) return;
    const { clientWidth: width, clientHeight: height } = frame.current;
    // Centre the selected box at first. Later, scroll so that it stays in the same position when the graph changes.
    const before = place.current ?? { x: width / 2, y: height / 2 };
    frame.current.scrollLeft += box.x - before.x;
    frame.current.scrollTop += box.y - before.y;
    // If the focused link was removed, move the focus to the selected box.
    if (!place.current && document.activeElement === document.body) frame.current.querySelector("[aria-current]").focus();
    place.current = box;
  }, [drawn]);
  // Browsers do not scroll to a half-visible box. Scroll only on keyboard focus, so no box moves away from the
  // mouse.
  const showWhole = ({ target }) => target.matches(":focus-visible") && target.scrollIntoView({ block: "nearest", inline: "nearest" });
  return html`<div class="scroll picture" tabindex="0" role="group" aria-label="Who waits for whom, as a picture" ref=${frame}
      onfocusin=${showWhole}>
      <svg class="graph" width=${drawn.width} height=${drawn.height} viewBox="0 0 ${drawn.width} ${drawn.height}">
        <defs><marker id="arrow" viewBox="0 0 8 8" refX="8" refY="4" markerWidth="7" markerHeight="7" orient="auto">
          <path d="M0 0 8 4 0 8z" /></marker></defs>
        ${drawn.edges.map(({ relation, points, mode }) => html`
          <path class="edge ${relation} ${mode}" d=${curve(points)} marker-end="url(#arrow)" />`)}
        ${drawn.nodes.map((box) => html`
          <a key=${box.id} href=${around(box.kind, box.name)} aria-label="${box.kind} ${visible(box.name)}" aria-current=${isAsked(box) ? "true" : null}>
            <title>${box.kind} ${visible(box.name)}</title>
            <rect class=${box.kind} x=${box.x - box.width / 2} y=${box.y - HEIGHT / 2} width=${box.width} height=${HEIGHT}
              rx=${box.kind === "lock" ? 5 : HEIGHT / 2} />
            <text x=${box.x} y=${box.y + 4.5}>${short(box.name)}</text>
          </a>`)}
      </svg>
    </div>
    <p class="quiet">Owners are round. Dashed lines point to the lock that an owner waits for. Solid lines point to holders.</p>
    <details><summary>Show as a list</summary><ul>
      ${edges.map(({ owner, key, relation, place: inLine }) => html`<li><${Around} kind="owner" name=${owner} /> ${
        relation === "holds" ? "holds" : `waits${inLine ? `, at position ${inLine},` : ""} for`} <${Around} kind="lock" name=${key} /></li>`)}
    </ul></details>`;
}

/** Computes the layout. An owner points to the lock that it waits for, and a lock points to its holders. */
function lay(nodes, edges) {
  const graph = new dagre.graphlib.Graph({ multigraph: true });
  graph.setGraph({ rankdir: "LR", nodesep: 18, ranksep: 46, marginx: 8, marginy: 8 });
  ruler.font = `${LETTER_HEIGHT}px ${getComputedStyle(document.body).fontFamily}`;
  for (const { kind, name } of nodes) {
    const id = `${kind} ${name}`;
    const width = Math.max(56, ruler.measureText(short(name)).width + 28);
    graph.setNode(id, { id, kind, name, width, height: HEIGHT });
  }
  for (const { owner, key, relation, mode } of edges) {
    const ends = [`owner ${owner}`, `lock ${key}`];
    const [from, to_] = relation === "waits" ? ends : ends.reverse();
    graph.setEdge(from, to_, { relation, mode }, relation);
  }
  dagre.layout(graph);
  const { width, height } = graph.graph();
  return {
    width: Math.ceil(width),
    height: Math.ceil(height),
    // Sort in reading order, which is also the tab order.
    nodes: graph.nodes().map((id) => graph.node(id)).sort((a, b) => a.x - b.x || a.y - b.y),
    edges: graph.edges().map((edge) => graph.edge(edge)),
  };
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

function short(name) {
  const letters = [...visible(name)];
  return letters.length > LETTERS_MAX ? `${letters.slice(0, LETTERS_MAX - 1).join("")}…` : letters.join("");
}

function Deadlocks({ found }) {
  return html`<section class="card" aria-labelledby="deadlocks">
    <div class="title"><h2 id="deadlocks">Refused deadlocks</h2>
      <p>requests that would have caused a wait cycle</p></div>
    ${found?.length ? html`<ol class="plain">${found.map(({ ago_s: ago, cycle, cycle_length: length }) => html`<li>
      <span class="quiet">${duration(ago)} ago:</span> ${cycle.map(({ owner, waits_for_key: key }) => html`
        <${Around} kind="owner" name=${owner} /> <span class="quiet">→</span> <${Around} kind="lock" name=${key} />
        <span class="quiet"> → </span>`)}${length > cycle.length ? "… → " : ""}<${Name} of=${cycle[0]?.owner ?? ""} />
    </li>`)}</ol>` : html`<p class="quiet">None since this node started.</p>`}
  </section>`;
}
