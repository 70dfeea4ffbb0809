// A table row of one line, which expands to show its full content across the table.

import { html, useState } from "../../vendor/htm-preact/standalone.module.js";

/** The heading of the column that `ExpandingRow` adds. */
export function ExpandingHead() {
  return html`<th scope="col" class="control"><span class="unseen">Details</span></th>`;
}

/** `children` are the cells, and `full` is the content of the expanded row. `name` is for screen readers. */
export function ExpandingRow({ name, full, children }) {
  const [isOpen, setOpen] = useState(false);
  const toggle = () => setOpen(!isOpen);
  // A click that selects text or uses a control must not move the rows.
  const onClick = ({ target }) => !target.closest("a, button, input") && getSelection().isCollapsed && toggle();
  return html`<tr class="expanding" onClick=${onClick}>
      <td class="control"><button aria-label="Details of ${name}" aria-expanded=${isOpen} onClick=${toggle}>${isOpen ? "▾" : "▸"}</button></td>
      ${children}
    </tr>
    ${isOpen ? html`<tr class="expanded"><td colspan=${1 + [children].flat(2).filter(Boolean).length}>${full}</td></tr>` : null}`;
}
