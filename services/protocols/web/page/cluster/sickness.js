// Shows the sick nodes in the words of `mufakat doctor`.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Said, Tag } from "../shared/components.js";

/**
 * Returns the node's `{cause, problem, evidence, advice}`, or null. Any connected node may report it, because a crashed
 * node cannot. A sickness is omitted if a requested partition or a full disk explains it.
 */
export function sicknessOf(site, node) {
  const sick = [node, ...site.nodes.values()].map((each) => each.stream && each.status?.sick?.[node.id]).find(Boolean);
  if (!sick) return null;
  if (node.partition?.active && ["unstable_connection", "slow_network"].includes(sick.cause)) return null;
  const isFull = Object.values(node.status?.groups ?? {}).some((group) => group.disk_full);
  return isFull && sick.cause === "stuck_disk" ? null : sick;
}

export function SickTag({ sick }) {
  return sick ? html`<span class="sickness"><${Tag} kind="waiting">${sick.cause.replaceAll("_", " ")}<//></span>` : null;
}

/** A requested delay or an overload tells why the node is slow, so its advice replaces the general one. */
export function SickEvidence({ node, sick }) {
  const overload = sick.cause === "slow_processor" ? node.status?.overload : null;
  const advice = sick.cause === "slow_network" && node.partition?.delay_ms ? "`mufakat heal` ends the delay."
    : overload ? `${overload.evidence} ${overload.advice}` : sick.advice;
  return html`<p class="evidence">${node.id}: ${sick.evidence} <${Said} text=${advice} /></p>`;
}
