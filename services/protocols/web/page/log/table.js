// Draws the logs of a group side by side: one column for each node, and one row for each index.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Partitioned } from "../cluster/partitions.js";
import { ROLE_WORDS, takesNoPart } from "../cluster/view.js";
import { Tag } from "../shared/components.js";
import { count, plural, timeOfDay } from "../shared/format.js";
import { visible } from "../shared/names.js";
import { entryAt, indexesOf } from "./rows.js";

/** The number of term colours in the style sheet. */
const TERM_COLOURS = 6;

/** Each of the `columns` is a `node` with its result of `useLogs`. */
export function LogTable({ group, columns, isFull }) {
  const indexes = indexesOf(columns.map(({ log }) => log).filter(Boolean));
  const sizes = { "--nodes": columns.length, "--digits": count(indexes.at(-1)).length };
  return html`<div class="scroll" tabindex="0" role="group" aria-label="Entries">
    <table class="log ${isFull ? "full" : ""} ${columns.length > 5 ? "narrow" : ""}" style=${sizes}>
      <thead><tr><th scope="col">Index</th>
        ${columns.map((column) => html`<${Heading} key=${column.node.id} group=${group} ...${column} />`)}
      </tr></thead>
      <tbody>${indexes.map((index, row) => html`
        <${Gap} size=${row ? index - indexes[row - 1] - 1 : 0} width=${columns.length} />
        <tr><th scope="row">${count(index)}</th>
          ${columns.map((column) => html`<${Cell} key=${column.node.id} index=${index} ...${column} />`)}
        </tr>`)}</tbody>
    </table>
  </div>`;
}

function Heading({ group, node, log, at, isOld }) {
  const status = node.status?.groups[group];
  // The status has the positions of a node whose log has not arrived.
  const known = log ?? status;
  const role = node.isGone ? "gone" : takesNoPart(node, group) ? "absent" : (known?.role_name ?? "asked");
  const seenAt = log ? isOld && at : known && node.isGone && node.statusAt;
  const facts = known ? { term: known.term, commit: known.commit_index, applied: known.applied_index } : {};
  return html`<th scope="col">
    <div class="who"><strong>${node.id}</strong>
      <${Tag} kind=${role}>${
        role === "follower" && status?.membership === "learner" ? "learner" : ROLE_WORDS[role]}<//></div>
    <div class="positions ${seenAt ? "old" : ""}">${Object.entries(facts).map(([name, value]) => html`
      <span>${name} <b>${count(value)}</b></span> `)}</div>
    <${Partitioned} node=${node} />
    ${seenAt ? html`<div class="last-seen">last seen ${timeOfDay(seenAt)}</div>` : null}
  </th>`;
}

function Gap({ size, width }) {
  if (!size) return null;
  return html`<tr class="gap"><td></td><td colspan=${width}>${plural(size, "entry", "entries")} not shown</td></tr>`;
}

function Cell({ index, log, isOld }) {
  if (!log) return html`<td><${Blank}>unknown<//></td>`;
  const entry = entryAt(log, index);
  const overwritten = log.overwritten.filter((each) => each.index === index);
  const marks = [index === log.commit_index && "commit", index === log.applied_index && "applied"].filter(Boolean);
  return html`<td class=${isOld ? "old" : null}>
    ${entry ? html`<${Entry} ...${entry} state=${index <= log.commit_index ? "committed" : "uncommitted"} />`
      : index < log.first_index ? html`<${Blank}>compacted<//>`
      : index <= log.last_index || isOld ? html`<${Blank}>unknown<//>`
      : html`<span class="unseen">no entry</span>`}
    ${overwritten.map((each) => html`<${Entry} ...${each} state="overwritten" />`)}
    ${marks.length ? html`<div class="position">${marks.join(", ")}</div>` : null}
  </td>`;
}

function Blank({ children }) {
  return html`<div class="blank">${children}</div>`;
}

function Entry({ term, description, state }) {
  const text = visible(description);
  return html`<div class="entry ${state} colour-${term % TERM_COLOURS}" title=${`Term ${term}, ${state}: ${text}`}>
    <span class="term">T${term}</span> <bdi class="description">${text}</bdi>${
      state === "committed" ? null : html` <span class="state">${state}</span>`}
  </div>`;
}

export function LogLegend() {
  const meanings = {
    committed: "a majority has stored it, and it is final",
    uncommitted: "this node does not know that it is committed",
    overwritten: "a later leader has replaced it on this node",
  };
  return html`<ul class="key log-key" aria-label="Legend">
    <li><span class="entry committed colour-2"><span class="term">T2</span></span>
      <span>created in term 2; each term has a colour</span></li>
    ${Object.entries(meanings).map(([state, meaning]) => html`
      <li><span class="entry ${state} colour-1"><span class="description">${state}</span></span>
        <span>${meaning}</span></li>`)}
    <li><span class="position">commit</span> <span>the last entry known to be committed</span></li>
    <li><span class="position">applied</span> <span>the last entry that the node has executed</span></li>
  </ul>`;
}
