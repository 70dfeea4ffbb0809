// Shows and explains the MESI state of a value at a node.

import { html, useEffect, useRef, useState } from "../../vendor/htm-preact/standalone.module.js";

export const STATES = {
  M: "modified: this node wrote it, and alone answers reads without asking",
  E: "exclusive: this node read it, and alone answers reads without asking",
  S: "shared: several nodes may answer reads without asking",
  I: "invalid: a read at this node goes through the log",
};
/** The directory lists a holder until the next write, even if the node is down. */
const GONE = "the node is unreachable, but still listed as a holder";
/** Duration of the highlight on a changed cell. */
const FLASH_MS = 1200;

export function StatesLegend({ nodes }) {
  return html`<ul class="key states" aria-label="Legend">
    ${Object.entries(STATES).map(([letter, meaning]) => html`<li><span class="mesi ${letter}">${letter}</span> ${meaning}</li>`)}
    ${nodes.some(({ isGone }) => isGone) ? html`<li><span class="mesi gone">M</span> ${GONE}</li>` : null}
  </ul>`;
}

/** Names the nodes that share every line. */
export function Sharers({ sharers }) {
  if (!sharers?.length) return null;
  return html`<p role="note"><strong>${sharers.join(", ")} ${sharers.length === 1 ? "shares" : "share"} every line:</strong> a
    node with many reads may answer them again right after each write.</p>`;
}

/** Shows the state of a line at `node`, and highlights it briefly when it changes. */
export function State({ state, node }) {
  const before = useRef(state);
  const [isNew, setNew] = useState(false);
  useEffect(() => {
    if (before.current === state) return undefined;
    before.current = state;
    setNew(true);
    const timer = setTimeout(() => setNew(false), FLASH_MS);
    return () => clearTimeout(timer);
  }, [state]);
  if (node.isGone && state !== "I") {
    return html`<span class="mesi gone" role="img" aria-label="${state}: ${GONE}" title=${GONE}>${state}</span>`;
  }
  return html`<span class="mesi ${state} ${isNew ? "new" : ""}" title=${STATES[state]}>${state}</span>`;
}
