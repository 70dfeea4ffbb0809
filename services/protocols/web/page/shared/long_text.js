// Shows user text that may be long or have several lines, such as a traceback or a payload.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { stringify } from "../connection/json.js";
import { visible } from "./names.js";

/** Matches control characters other than tabs and line feeds, and the characters that reorder text. */
const CONTROLS = /(?![\t\n])[\p{Cc}\p{Bidi_Control}]/gu;
/** A preview has one line. No screen shows more characters on it. */
const PREVIEW_LETTERS_MAX = 300;
/** Each line break in a JSON string needs a DOM element. Further ones appear only as `\n`. */
const BREAKS_MAX = 5000;

/** Shows a text with its line breaks and indentation. */
export function Text({ of }) {
  return html`<pre class="text" tabindex="0">${of.replaceAll("\r\n", "\n").replace(CONTROLS, visible)}</pre>`;
}

/** Shows the start of a text on one line. */
export function Preview({ of }) {
  return html`<bdi>${of.slice(0, PREVIEW_LETTERS_MAX).replace(/\r?\n/g, " ↵ ").replace(CONTROLS, visible)}</bdi>`;
}

/** Shows a JSON value. The style sheet breaks the line after each `\n` of a string, so a copy is still valid JSON. */
export function Json({ of }) {
  if (typeof of === "string" && of.includes("\n")) return html`<${Text} of=${of} />`;
  const text = stringify(of, 2);
  const parts = [];
  let start = 0;
  for (const { 0: escape, index } of text.matchAll(/\\./g)) {
    if (parts.length === BREAKS_MAX) break;
    if (escape !== "\\n") continue;
    parts.push(html`${text.slice(start, index)}<span class="break quiet">${escape}</span>`);
    start = index + escape.length;
  }
  return html`<pre class="text" tabindex="0">${parts}${text.slice(start)}</pre>`;
}

/** Returns the line that names an error. Python prints it after the stack frames, and other languages before them. */
export function headline(error) {
  // Python draws a margin of `|` next to the tracebacks of an exception group.
  const lines = error.replace(/^ +\| /gm, "").trim().split(/\r?\n/);
  const frame = lines.findLastIndex((line) => /^\s+File ".*", line \d/.test(line));
  return lines.slice(frame + 1).find((line) => /^\S/.test(line)) ?? lines[0];
}
