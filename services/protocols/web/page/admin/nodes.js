// Lists each node with its release, the expiry of its certificates and the last backups that it served.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { TITLES } from "../connection/site.js";
import { LastSeen, Problem, Tag } from "../shared/components.js";
import { dateAndTime, duration } from "../shared/format.js";
import { Ago, useBackups } from "./backups.js";

/** A node warns about its certificate this long before it expires. */
const EXPIRES_SOON_SECONDS = 14 * 86_400;
const COLUMNS = ["Node", "Services", "Up", "Release", "Certificates expire", "Last backup served"];

export function Nodes({ site }) {
  const nodes = [...new Set(site.groups.flatMap((group) => site.of(group)))];
  const backups = useBackups(site);
  const releases = new Set(nodes.map(({ status }) => status?.version).filter(Boolean));
  return html`<section class="card" aria-label="Nodes">
    ${releases.size > 1 ? html`<p class="caution">The nodes run ${releases.size} different releases. Some features need the
      same release on all nodes.</p>` : null}
    <${Problem} error=${backups.problem} />
    <div class="scroll" tabindex="0" role="group" aria-label="All nodes"><table class="stacked">
      <thead><tr>${COLUMNS.map((name) => html`<th scope="col">${name}</th>`)}</tr></thead>
      <tbody>${nodes.map((node) => html`<${Row} key=${node.id} site=${site} node=${node} backups=${backups} />`)}</tbody>
    </table></div>
  </section>`;
}

function Row({ site, node, backups }) {
  const { id, status } = node;
  const cells = [
    site.groups.filter((group) => site.of(group).includes(node)).map((group) => TITLES[group]).join(", "),
    html`<span class="unbroken">${node.stream && status?.uptime_s ? duration(status.uptime_s) : "–"}</span>`,
    html`<span class="unbroken">${status?.version ?? "–"}</span>`,
    html`<${Certificates} secondsLeft=${status?.certificates} at=${node.statusAt} />`,
    html`<${LastBackups} node=${node} backups=${backups} />`,
  ];
  return html`<tr>
    <th scope="row">${id} <span class="quiet">${status?.members[id]}</span>${
      node.isGone ? html` <${Tag} kind="gone">unreachable<//>` : null}<${LastSeen} node=${node} /></th>
    ${cells.map((cell, index) => html`<td class="${index < 2 ? "" : "wide"} ${node.isGone ? "old" : ""}"
      data-name=${COLUMNS[index + 1]}>${cell}</td>`)}
  </tr>`;
}

/** `secondsLeft` is the field `certificates` of the status that arrived at the time `at`. */
function Certificates({ secondsLeft, at }) {
  if (!secondsLeft) return "–";
  if (!Object.keys(secondsLeft).length) return html`<span class="quiet">no TLS</span>`;
  return Object.entries(secondsLeft).map(([listener, left]) => html`<div>
    ${listener}: ${dateAndTime(at + left * 1000)} ${left < 0 ? html`<${Tag} kind="gone">expired<//>`
      : left < EXPIRES_SOON_SECONDS ? html`<${Tag} kind="waiting">in ${duration(left)}<//>`
      : html`<span class="quiet">in ${duration(left)}</span>`}</div>`);
}

function LastBackups({ node, backups }) {
  const served = backups.of(node);
  if (!served) return "–";
  if (!served.length) return html`<span class="quiet">none</span>`;
  return served.map(({ group, at, ago }) => html`<div>${TITLES[group]}: <${Ago} at=${at} ago=${ago} /></div>`);
}
