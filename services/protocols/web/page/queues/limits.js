// Shows which delivery limit holds back the messages of a queue, and the exceptions of its message groups.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Countdown, Pager, Problem, Tag, useAnswer } from "../shared/components.js";
import { count } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { change, withoutEmpty } from "../shared/route.js";

const ROWS_MAX = 20;
const UNIT_SECONDS = { s: 1, m: 60, h: 3600, d: 86_400 };

/** The values of `limited_by`. A paused queue has its own tag. */
const WORDS = {
  hold: "a worker's hold on the queue",
  concurrency: "the queue's concurrency limit",
  per_second: "the queue's rate limit",
  in_flight_per_queue_max: "the cluster's limit on messages in flight",
  group_paused: "a pause of a message group",
  group_hold: "a worker's hold on a message group",
  group_concurrency: "a message group's concurrency limit",
  group_per_second: "a message group's rate limit",
};

/**
 * Returns the limit that holds back the oldest message in words, or null. `is` is the response of `/queue/stats`. The
 * order within a message group counts only in a queue that has limits.
 */
export function limitOf({ limited_by: limit, settings, exceptions }) {
  const hasLimits = settings.concurrency || settings.per_second || settings.group_per_second
    || (settings.group_concurrency ?? 1) !== 1 || exceptions;
  if (!limit || limit === "paused" || (limit === "group_concurrency" && !hasLimits)) return null;
  return WORDS[limit] ?? limit;
}

export const most = (value) => (value ? count(value) : "no limit");

/** Formats a limit on a rate, with the shortest unit that gives a whole number. */
export function mostPerTime(perSecond) {
  if (!perSecond) return "no limit";
  const isWhole = (number) => Math.abs(number - Math.round(number)) < number * 1e-9;
  const unit = Object.keys(UNIT_SECONDS).find((each) => isWhole(perSecond * UNIT_SECONDS[each]));
  return unit ? `${count(Math.round(perSecond * UNIT_SECONDS[unit]))}/${unit}` : `${perSecond}/s`;
}

export function Exceptions({ site, asked }) {
  const body = withoutEmpty({ queue: asked.queue, after: asked.from, limit: ROWS_MAX });
  const { answer, problem, at } = useAnswer(site, "queue.exceptions", body);
  const own = (value, say) => (value === null ? "–" : say(value));
  return html`
    <${Problem} error=${problem} />
    ${answer ? html`<p class="quiet">${answer.exceptions.length ? "These message groups have an exception or a hold. A dash means the default."
      : asked.from || answer.next ? "This page has no exceptions." : "No message group has an exception or a hold."}</p>` : null}
    ${answer?.exceptions.length ? html`<div class="scroll" tabindex="0" role="group" aria-label="Exceptions"><table class="stacked">
      <thead><tr><th scope="col">Message group</th>${["Concurrency", "Rate", "Burst", "Held for"].map((name) => html`
        <th scope="col" class="number">${name}</th>`)}</tr></thead>
      <tbody>${answer.exceptions.map((each) => html`<tr key=${each.group}>
        <th scope="row"><${Name} of=${each.group} />${each.paused ? html` <${Tag} kind="paused">paused<//>` : null}</th>
        <td class="number" data-name="Concurrency">${own(each.concurrency, most)}</td>
        <td class="number" data-name="Rate">${own(each.per_second, mostPerTime)}</td>
        <td class="number" data-name="Burst">${count(each.burst)}</td>
        <td class="number" data-name="Held for">${each.held_for_s ? html`<${Countdown} seconds=${each.held_for_s} at=${at} />` : "no hold"}</td>
      </tr>`)}</tbody>
    </table></div>` : null}
    <${Pager} after=${asked.from} next=${answer?.next} onGo=${(next) => change({ from: next })} label="Pages of the exceptions" />`;
}
