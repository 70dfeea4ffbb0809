// Interprets the usage of a group's limits, and warns of those that are nearly used up.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { TITLES } from "../connection/site.js";
import { useAnswer } from "../shared/components.js";
import { count } from "../shared/format.js";
import { to } from "../shared/route.js";

/** Usage of this percentage or more is highlighted. */
export const HIGH_PERCENT = 80;
/** The cluster view asks for the usage this often. */
const WARNINGS_AGAIN_MS = 10_000;

/** The warning for a limit that is nearly used up, by its `when_full`. Eviction is normal and needs no warning. */
const AT_LIMIT = { rejects: "At the limit, new requests are rejected.", forgets: "At the limit, data is removed early." };

/** Returns [name, limit] for the limits that can be set, and for the fixed limits whose usage is measured. */
export function limitsOf(answer, group) {
  const fixed = Object.entries(answer?.fixed?.[group] ?? {}).filter(([, { used }]) => used !== null);
  return [...Object.entries(answer?.groups[group] ?? {}), ...fixed];
}

export function percentOf({ used, value }) {
  return value ? Math.floor((100 * used) / value) : 100;
}

/** Warns of each limit of a group that is nearly used up and will then reject requests or lose data. */
export function LimitWarnings({ site, group }) {
  const options = { group, every: WARNINGS_AGAIN_MS, isOptional: true };
  const { answer } = useAnswer(site, site.may("cluster") ? "admin.limits" : null, { group }, options);
  const high = limitsOf(answer, group).filter(
    ([name, limit]) => limit.used && !limit.follows && percentOf(limit) >= HIGH_PERCENT
      && limit.when_full in AT_LIMIT);
  return high.map(([name, limit]) => html`<p class="summary warned" key=${name}>
    ${TITLES[group]}: ${count(percentOf(limit))} % of <code>${name}</code> is used. ${AT_LIMIT[limit.when_full]}${
      " "}<a href=${to("admin", { show: "limits" })}>See the limits</a></p>`);
}
