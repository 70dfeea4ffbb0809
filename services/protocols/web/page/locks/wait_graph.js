// Draws the wait-for graph of locks and owners, and lists the requests that were rejected as deadlocks.

import { html, useLayoutEffect, useMemo, useRef, useState } from "../../vendor/htm-preact/standalone.module.js";
import { Problem, Search, useAnswer } from "../shared/components.js";
import { duration } from "../shared/format.js";
import { Name, visible } from "../shared/names.js";
import { change, to, withoutEmpty } from "../shared/route.js";
import { Pager, useScope } from "../shared/scope.js";
import { BOX_HEIGHT, lay } from "./wait_graph_layout.js";

const EDGES_MAX = 100;

export function Graph({ site, asked }) {
  const about = asked.key ? { key: asked.key } : asked.owner ? { owner: asked.owner } : null;
  const scope = useScope(about);
  const exact = useAnswer(site, about && "lock.graph", { ...about, limit: EDGES_MAX });
  // A text that is not the name of a lock in use is taken as a part of a name.
  const contains = exact.answer?.edges.length === 0 ? asked.key : undefined;
  const isListed = !about || contains;
  const listed = useAnswer(site, isListed && "lock.graph", withoutEmpty({ contains, after: scope.after, limit: EDGES_MAX }));
  const { answer, problem } = isListed ? listed : exact;
  const centre = isListed ? null : about.key ? `lock ${about.key}` : `owner ${about.owner}`;
  const cut = answer?.left_out ? "The graph is incomplete."
    : isListed && (answer?.next || scope.after) ? "The graph may continue on other pages." : null;
  return html`
    <section class="card" aria-label="Who waits for whom">
      <div class="title">
        <${Search} label="Around the lock" value=${asked.key} placeholder="a name, or a part of it"
          onChange=${(key) => change({ key, owner: "" }, { replace: true })} />
        <${Search} label="Around the owner" value=${asked.owner}
          onChange=${(owner) => change({ owner, key: "" }, { replace: true })} />
      </div>
      <${Problem} error=${problem} />
      ${contains && answer?.edges.length ? html`<p>Locks with waiters whose name contains <strong><${Name} of=${contains} /></strong>:</p>` : null}
      ${answer && cut ? html`<p>${cut} Click a name to see its neighbours.</p>` : null}
      ${answer?.edges.length ? html`<${Picture} key=${centre} centre=${centre} nodes=${answer.nodes} edges=${answer.edges} />`
        : answer ? html`<p class="quiet">${centre ? "No holders or waiters."
          : answer.next ? "No matches yet. Try the next page."
          : contains ? "No holders or waiters. Nobody waits for a lock whose name contains this text." : "Nobody waits for a lock."}</p>` : null}
      ${isListed ? html`<${Pager} scope=${scope} next=${answer?.next} />` : null}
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
  const frame = useRef();
  const width = useWidth(frame);
  const shape = JSON.stringify([nodes, edges.map(({ owner, key, relation, mode }) => [owner, key, relation, mode])]);
  const drawn = useMemo(() => (width ? lay(nodes, edges, width) : { width, height: 0, boxes: [], arrows: [] }), [shape, width]);
  const place = useRef(null);
  const isAsked = ({ id }) => id === centre;
  useLayoutEffect(() => {
    const box = drawn.boxes.find(isAsked);
    if (!box) return;
    const link = frame.current.querySelector("[aria-current]");
    if (place.current) {
      // The selected box keeps its position on the screen when the graph changes.
      if (scrollY) scrollBy(0, box.y - place.current.y);
    } else {
      if (link.getBoundingClientRect().bottom > innerHeight) link.scrollIntoView({ block: "center" });
      // If the focused link was removed, move the focus to the selected box.
      if (document.activeElement === document.body) link.focus();
    }
    place.current = box;
  }, [drawn]);
  // Browsers do not scroll to a half-visible box. Scroll only on keyboard focus, so no box moves away from the
  // mouse.
  const showWhole = ({ target }) => target.matches(":focus-visible") && target.scrollIntoView({ block: "nearest" });
  return html`<div class="picture" role="group" aria-label="Who waits for whom, as a picture" ref=${frame} onfocusin=${showWhole}>
      <svg class="graph" width=${drawn.width} height=${drawn.height} viewBox="0 0 ${drawn.width} ${drawn.height}">
        <defs><marker id="arrow" viewBox="0 0 8 8" refX="8" refY="4" markerWidth="7" markerHeight="7" orient="auto">
          <path d="M0 0 8 4 0 8z" /></marker></defs>
        ${drawn.arrows.map(({ relation, path, mode }) => html`
          <path class="edge ${relation} ${mode}" d=${path} marker-end="url(#arrow)" />`)}
        ${drawn.boxes.map((box) => html`
          <a key=${box.id} href=${around(box.kind, box.name)} aria-label="${box.kind} ${visible(box.name)}" aria-current=${isAsked(box) ? "true" : null}>
            <title>${box.kind} ${visible(box.name)}</title>
            <rect class=${box.kind} x=${box.x - box.width / 2} y=${box.y - BOX_HEIGHT / 2} width=${box.width} height=${BOX_HEIGHT}
              rx=${box.kind === "lock" ? 5 : BOX_HEIGHT / 2} />
            <text x=${box.x} y=${box.y + 4.5}>${box.label}</text>
          </a>`)}
      </svg>
    </div>
    <p class="quiet">Owners are round. Dashed lines point to the lock that an owner waits for. Solid lines point to holders.</p>
    <details><summary>Show as a list</summary><ul>
      ${edges.map(({ owner, key, relation, place: inLine }) => html`<li><${Around} kind="owner" name=${owner} /> ${
        relation === "holds" ? "holds" : `waits${inLine ? `, at position ${inLine},` : ""} for`} <${Around} kind="lock" name=${key} /></li>`)}
    </ul></details>`;
}

/** Returns the current width of an element, or 0 before its first layout. */
function useWidth(element) {
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const measure = () => setWidth(element.current?.clientWidth ?? 0);
    // The new width changes the element's height, which is an error inside the observer's callback.
    const observer = new ResizeObserver(() => requestAnimationFrame(measure));
    observer.observe(element.current);
    measure();
    return () => observer.disconnect();
  }, []);
  return width;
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
