// Shows and ends the partitions that were requested with `/admin/partition`.

import { html, useState } from "../../vendor/htm-preact/standalone.module.js";
import { Problem, Tag } from "../shared/components.js";
import { explain } from "../shared/error_messages.js";
import { duration } from "../shared/format.js";

/** A time up to this long is shown in seconds, so that the user sees it count down. */
const COUNTED_SECONDS_MAX = 600;

export function Partitioned({ node: { partition } }) {
  if (!partition) return null;
  const state = partition.active ? "partitioned" : partition.delay_ms ? "slowed" : "partition at next write";
  return html`<span class="partition">
    <${Tag} kind="waiting">${state}<//>${
    " "}<span class="unbroken">${timeLeft(partition)} left</span></span>`;
}

/** Returns a sentence about the partition of a node. */
export function describePartition({ id, partition }) {
  return partition.active ? `${id} is partitioned on request for another ${timeLeft(partition)}.`
    : partition.delay_ms ? `${id} is slowed by ${partition.delay_ms} ms on request for another ${timeLeft(partition)}.`
    : `${id} will be partitioned if it sends a write within ${timeLeft(partition)}.`;
}

function timeLeft({ seconds_left: seconds }) {
  return seconds <= COUNTED_SECONDS_MAX ? `${Math.ceil(seconds)} s` : duration(seconds);
}

/** Ends the partitions of `nodes`, and returns a message. A node that fails does not stop the others. */
export async function heal(site, nodes) {
  const fault = nodes.every(({ partition }) => partition?.delay_ms) ? "delay" : "partition";
  const results = await Promise.allSettled(nodes.map(({ id }) => site.ask("admin.heal", {}, { node: id })));
  const failures = results.flatMap(
    ({ reason }, index) => (reason ? [`Healing ${nodes[index].id} failed. ${explain(reason)}`] : []));
  if (failures.length) throw new Error(failures.join(" "));
  return `The ${fault} of ${nodes.map(({ id }) => id).join(", ")} has ended.`;
}

export function HealButton({ site, nodes }) {
  const [problem, setProblem] = useState(null);
  if (!nodes.length || !site.may("cluster")) return null;
  return html`<button onClick=${() => heal(site, nodes).then(() => setProblem(null), setProblem)}>Heal</button>
    <${Problem} error=${problem} />`;
}
