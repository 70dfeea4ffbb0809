// Filter and sort controls for long lists. Their state is stored in the URL.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Search } from "./components.js";
import { change } from "./route.js";

/** The name filter of a list. */
export function Filter({ asked }) {
  return html`<${Search} label="Name contains" value=${asked.contains}
    onChange=${(contains) => change({ contains }, { replace: true })} />`;
}

/** A column heading that sorts the list. Numbers sort in descending order, and names alphabetically. */
export function SortBy({ by, asked, children }) {
  const isName = by === "name";
  const order = by !== (asked.sort ?? "name") ? null : isName ? "ascending" : "descending";
  return html`<th scope="col" class=${isName ? null : "number"} aria-sort=${order}>
    <button class="sort" onClick=${() => change({ sort: isName ? "" : by })}>${children}</button></th>`;
}
