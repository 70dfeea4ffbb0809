// Shows a Redis hash, list, set, sorted set or stream as a table with pages.

import { html, useState } from "../../vendor/htm-preact/standalone.module.js";
import { Problem, Search, Tag, useAnswer } from "../shared/components.js";
import { ExpandingHead, ExpandingRow } from "../shared/expanding_rows.js";
import { count, plural } from "../shared/format.js";
import { Preview, Text } from "../shared/long_text.js";
import { change } from "../shared/route.js";
import { useScope } from "../shared/scope.js";

const ROWS_MAX = 50;
/** Maximum number of a stream entry's fields and values in its collapsed row. */
const PREVIEW_STRINGS_MAX = 40;
/** For each type: the column by which it is ordered as [heading, field], and the names of an element's strings. */
const TYPES = {
  hash: { name: "hash", strings: ["Field", "Value"] },
  set: { name: "set", strings: ["Member"] },
  list: { name: "list", order: ["Index", "index"], strings: ["Value"] },
  zset: { name: "sorted set", order: ["Score", "score"], strings: ["Member"] },
  stream: { name: "stream", order: ["Id", "id"], strings: ["Field", "Value"] },
};

/** The URL parameters that select the first page. */
export const FIRST_PAGE = { reverse: "", row: "" };

/** Polls a page of elements, and returns it with its `scope`. The response is not `ok` if the key has no collection. */
export function useElements(site, { key, reverse, row }) {
  const query = { key, reverse: Boolean(reverse), skip: (rowNumber(row) || 1) - 1 };
  const scope = useScope(query);
  const body = { ...query, ...(scope.after && { cursor: scope.after, skip: 0 }), limit: ROWS_MAX, stale_ok: true };
  return { ...useAnswer(site, "cache.elements", body, { isKept: true }), scope };
}

/** Parses a row number, which may have commas like the numbers on the page. Returns 0 if it is invalid. */
function rowNumber(typed = "") {
  const digits = typed.replace(/[,\s]/g, "");
  return /^\d{1,15}$/.test(digits) ? Number(digits) : 0;
}

export function Elements({ site, asked, scope, isOld, page }) {
  const { type, length, elements } = page;
  const rowOf = ({ index }) => count(asked.reverse ? length - index : index + 1);
  const turn = (cursor) => () => isOld || scope.forward(cursor);
  const start = (reverse) => () => {
    scope.rewind();
    change({ ...FIRST_PAGE, reverse });
  };
  return html`
    <p>A Redis ${TYPES[type].name} with ${plural(length, "element")}. ${elements.length
      ? `Rows ${rowOf(elements[0])} to ${rowOf(elements.at(-1))}${asked.reverse ? " from the end" : ""}.`
      : length ? "This page is beyond the last row." : ""}</p>
    <nav class="pager" aria-label="Pages of the elements">
      <button aria-pressed=${!asked.reverse} onClick=${start("")}>From the start</button>
      <button aria-pressed=${Boolean(asked.reverse)} onClick=${start(1)}>From the end</button>
      <button disabled=${!page.previous} onClick=${turn(page.previous)}>Previous</button>
      <button disabled=${!page.next} onClick=${turn(page.next)}>Next</button>
      <${Search} label="Start at row" value=${asked.row} onChange=${(row) => change({ row }, { replace: true })} />
    </nav>
    <${Problem} error=${asked.row && !rowNumber(asked.row) ? { message: "The row must be a whole number, starting at 1." } : null} />
    ${elements.length ? html`<${Table} site=${site} asked=${asked} page=${page} />` : null}`;
}

function Table({ site, asked, page: { type, length, elements } }) {
  const { order, strings } = TYPES[type];
  const byName = (a, b) => textOf(a.strings[0]).localeCompare(textOf(b.strings[0]), "en", { numeric: true }) * (asked.reverse ? -1 : 1);
  // Hashes and sets have no order. Sorting only one of several pages would suggest that names are missing.
  const rows = !order && elements.length === length ? elements.toSorted(byName) : elements;
  return html`<table class="dense elements" aria-label="Elements">
    <thead><tr><${ExpandingHead} />${order ? html`<th scope="col">${order[0]}</th>` : null}
      ${(type === "stream" ? ["Fields"] : strings).map((name) => html`<th scope="col">${name}</th>`)}</tr></thead>
    <tbody>${rows.map((each) => html`<${ExpandingRow} key=${each.cursor} name="element ${each.index}"
        full=${html`<${each.rest ? Parts : Strings} site=${site} asked=${asked} element=${each} names=${strings} />`}>
      ${order ? html`<th scope="row" class="mono">${each[order[1]]}</th>` : null}
      ${type === "stream" ? html`<td class="preview mono">${each.strings.slice(0, PREVIEW_STRINGS_MAX).map((string, at) => (
          at % 2 ? html`<${Short} of=${string} />${" "}` : html`<span class="quiet"><${Short} of=${string} />=</span>`))}</td>`
        : strings.map((_, at) => html`<td class="preview mono"><${Short} of=${each.strings[at] ?? "…"} /></td>`)}
    <//>`)}</tbody>
  </table>`;
}

/** Shows an element that is too large for its page, one part at a time. */
function Parts({ site, asked, element, names }) {
  const [cursors, setCursors] = useState([element.cursor]);
  const body = { key: asked.key, cursor: cursors.at(-1), reverse: Boolean(asked.reverse), limit: 1, stale_ok: true };
  const { answer, problem } = useAnswer(site, "cache.elements", body);
  // The cursor of a removed element returns the next element.
  const part = answer?.elements?.find(({ cursor }) => cursor === body.cursor);
  return html`<${Problem} error=${problem} />
    ${part?.rest || cursors.length > 1 ? html`<div class="pager">
      <button disabled=${cursors.length === 1} onClick=${() => setCursors(cursors.slice(0, -1))}>Previous part</button>
      <button disabled=${!part?.rest} onClick=${() => setCursors([...cursors, part.rest])}>Next part</button>
      <span>Part ${cursors.length} of a large element</span></div>` : null}
    ${part ? html`<${Strings} element=${part} names=${names} />` : answer ? html`<p>This element was removed.</p>` : null}`;
}

function Strings({ element, names }) {
  return html`<dl class="facts">${element.strings.map((string, at) => html`
    <dt>${names[(element.first_string + at) % names.length]}${string.$bytes ? ", binary" : ""}</dt>
    <dd><${Text} of=${textOf(string)} /></dd>`)}</dl>`;
}

function Short({ of }) {
  if (of === "") return html`<${Tag} kind="quiet">empty<//>`;
  return html`${of.$bytes ? html`<${Tag} kind="quiet">binary<//>${" "}` : null}<${Preview} of=${textOf(of)} />`;
}

/** Returns a string of an element as text. Binary data gets escapes such as `\xff`. */
function textOf(string = "") {
  if (!string.$bytes) return string;
  return atob(string.$bytes).replace(/[^ -~]|\\/g, (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);
}
