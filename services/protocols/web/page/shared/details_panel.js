// The details panel for one item of a list. It appears next to the list, or replaces the list on narrow screens, so
// it is visible for any row.

import { html, useEffect, useRef } from "../../vendor/htm-preact/standalone.module.js";
import { Name } from "./names.js";

/** `of` is the item's name, `says` is a short status text, and `tools` are the buttons. `isWide` narrows the list. */
export function Details({ of, says, tools, isWide, onClose, children }) {
  const heading = useRef();
  // A wide panel stays wide, so that its tabs and buttons do not move when its data changes.
  const wasWide = useRef(false);
  wasWide.current ||= isWide;
  useEffect(() => {
    document.querySelector("tr.chosen")?.scrollIntoView({ block: "nearest" });
    heading.current.focus();
  }, []);
  const close = () => {
    const row = document.querySelector("tr.chosen a");
    // Focus the row after the list is visible again.
    addEventListener("hashchange", () => setTimeout(() => row?.focus()), { once: true });
    onClose();
  };
  return html`<section class="card details ${wasWide.current ? "wide" : ""}" aria-labelledby="details">
    <div class="title">
      <h2 id="details" tabindex="-1" ref=${heading}><${Name} of=${of} /></h2>
      <p>${says}</p>
      <span class="end">${tools}<button onClick=${close}>Close</button></span>
    </div>
    ${children}
  </section>`;
}
