// Shows what stops a queue from accepting or delivering messages. `is` is the response of `/queue/stats`.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Tag } from "../shared/components.js";
import { duration } from "../shared/format.js";
import { toQueue } from "./links.js";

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

/** True if more than the order within a message group can hold a message back. */
export function hasLimits({ settings, exceptions }) {
  return Boolean(settings.concurrency || settings.per_second || settings.group_per_second
    || (settings.group_concurrency ?? 1) !== 1 || exceptions);
}

/**
 * Returns the limit that holds back the oldest message in words, or null. `limit` can be that of one message group. The
 * order within a message group counts only in a queue that has limits.
 */
export function limitOf(is, limit = is.limited_by) {
  if (!limit || limit === "paused" || (limit === "group_concurrency" && !hasLimits(is))) return null;
  return WORDS[limit] ?? limit;
}

/** Tags a queue that has no room for another message of its average size, or too many dead letters. */
export function Full({ is }) {
  if (is.dead_fullness > 1) return html` <${Tag} kind="gone">full of dead letters<//>`;
  const held = is.ready + is.in_flight + is.delayed + (is.waiting ?? 0) + (is.records ?? 0);
  const size = is.bytes - is.dead_bytes;
  const needed = size + size / Math.max(1, held) + (is.rate_bytes ?? 0);
  return held >= is.settings.max_messages || needed > is.settings.max_bytes ? html` <${Tag} kind="gone">full<//>` : null;
}

/** Links to the message that has been held or snoozed longest. If it is not delayed at the moment, that tab links to it. */
export function LongestSnoozed({ is: { queue, longest_snoozed_id: id, longest_snoozed_s: seconds } }) {
  return html`<a href=${toQueue(queue, { state: "delayed", text: id })}>message ${id}</a> held or snoozed for <span
    class="unbroken">${duration(seconds)}</span>`;
}
