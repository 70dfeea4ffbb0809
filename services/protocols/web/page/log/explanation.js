// Says in a few sentences what the logs show at the moment.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { describePartition } from "../cluster/partitions.js";
import { sicknessOf } from "../cluster/sickness.js";
import { count } from "../shared/format.js";
import { entryAt } from "./rows.js";

const REPLICATION =
  "It appends each write to its log. The entry is committed when a majority of the voters has stored it.";

/** `columns` are as for `LogTable`. Old logs are ignored, because they say nothing about the present. */
export function Explanation({ site, columns, leader }) {
  const fresh = columns.filter(({ log, isOld }) => log && !isOld);
  if (!fresh.length) return null;
  const sentences = [
    leader ? "" : "The group has no leader, so it commits nothing. An election needs a majority of the voters.",
    ...columns.map(({ node }) => sicknessOf(site, node)).map((sick) => sick && `${sick.problem}.`),
    ...fresh.map((column) => partitionOf(column, fresh)),
  ].filter(Boolean);
  const shown = sentences.length ? sentences : [lastOverwriteOf(fresh) ?? `${leader} is the leader. ${REPLICATION}`];
  return html`<div class="summary explanation ${sentences.length ? "warned" : ""}">
    ${shown.map((text) => html`<p>${text}</p>`)}</div>`;
}

function partitionOf({ node: { id, partition }, log }, columns) {
  if (!partition?.active) return partition ? describePartition({ id, partition }) : "";
  if (log.last_index === log.commit_index) return `${id} is partitioned, so it gets no entries from other nodes.`;
  const committed = columns.flatMap((each) => each.log.entries.filter(({ index }) => index <= each.log.commit_index));
  const [other] = committed.filter(({ index, term }) => (entryAt(log, index)?.term ?? term) !== term)
    .sort((a, b) => a.index - b.index);
  const last = count(log.last_index);
  if (!other) return `${id} is partitioned, so it cannot learn whether a majority has stored its entry ${last}.`;
  const own = entryAt(log, other.index);
  return [
    `${id} is partitioned, and its entry ${count(own.index)} from term ${own.term} is uncommitted.`,
    `The majority has committed a different entry ${count(other.index)} from term ${other.term}.`,
    `When the partition ends, ${id} must discard its own.`,
  ].join(" ");
}

/** Describes an entry that the current leader has overwritten. Returns undefined if there is none. */
function lastOverwriteOf(columns) {
  for (const { node, log } of columns) {
    const lost = log.overwritten.find(({ index }) => entryAt(log, index)?.term === log.term);
    if (!lost) continue;
    return [
      `${node.id} had an uncommitted entry ${count(lost.index)} from term ${lost.term}.`,
      `The leader of term ${log.term} has overwritten it. This never happens to a committed entry.`,
    ].join(" ");
  }
  return undefined;
}
