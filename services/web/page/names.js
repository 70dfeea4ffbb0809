// Displays user-chosen names so that similar names look different and do not affect the surrounding text.

import { html } from "../vendor/htm-preact/standalone.module.js";

/** Matches invisible characters: control characters, unusual spaces, and leading, trailing or repeated spaces. */
const UNSEEN = /(?! )[\p{C}\p{Z}]|^ | $|(?<= ) /gu;

/** Returns the name as plain text. Invisible characters become JSON escapes, as in the output of `mufakat`. */
export function visible(name) {
  return name.replace(UNSEEN, (unseen) => unseen.split("").map((unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`).join(""));
}

/** Shows a name. `<bdi>` prevents a right-to-left name from reordering the surrounding text. */
export function Name({ of }) {
  return html`<bdi class="name">${visible(of)}</bdi>`;
}
