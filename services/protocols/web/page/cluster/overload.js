// Shows the overloads that the nodes report.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { sicknessOf } from "./sickness.js";

/** Nodes often share a host. Each cause therefore gets one warning, with the evidence of its slowest node. */
export function Overloads({ site }) {
  const slowestFirst = [...site.nodes.values()].filter((node) => !node.isGone && node.status?.overload)
    // The summary already shows the overload of a sick node.
    .filter((node) => sicknessOf(site, node)?.cause !== "slow_processor")
    .sort((a, b) => b.status.pauses.total_ms - a.status.pauses.total_ms);
  return [...Map.groupBy(slowestFirst, ({ status }) => status.overload.cause)].map(([cause, [slowest, ...others]]) => {
    const { problem, evidence, advice } = slowest.status.overload;
    const also = others.length ? ` Also affected: ${others.map(({ id }) => id).sort().join(", ")}.` : "";
    return html`<p class="summary warned" key=${cause}>
      ${slowest.id}: ${problem}. <span class="evidence">${evidence}${also}<br />${advice}</span></p>`;
  });
}
