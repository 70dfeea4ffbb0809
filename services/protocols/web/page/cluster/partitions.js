// Shows and ends the partitions that were requested with `/admin/partition`.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Action } from "../shared/action.js";
import { Problem, Tag } from "../shared/components.js";
import { explain } from "../shared/error_messages.js";
import { duration } from "../shared/format.js";
import { useScope } from "../shared/scope.js";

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

/** Returns the plan that ends the partitions of `nodes`. A node that fails does not stop the others. */
export function healing(nodes) {
  const fault = nodes.every(({ partition }) => partition?.delay_ms) ? "delay" : "partition";
  const run = async (...sends) => {
    const results = await Promise.allSettled(sends.map((send) => send()));
    const failures = results.flatMap(
      ({ reason }, index) => (reason ? [`Healing ${nodes[index].id} failed. ${explain(reason)}`] : []));
    if (failures.length) throw new Error(failures.join(" "));
    return `The ${fault} of ${nodes.map(({ id }) => id).join(", ")} has ended.`;
  };
  return { requests: nodes.map(({ id }) => ({ operation: "admin.heal", node: id })), run };
}

export function HealButton({ site, nodes }) {
  const scope = useScope(nodes.length > 0);
  if (!nodes.length || !site.may("cluster")) return null;
  return html`<${Action} id="heal-all" name="Heal" isDirect scope=${scope} plan=${() => healing(nodes)} />
    <${Problem} error=${scope.status.problem} />`;
}
