// Marks old data. One notice serves all views, and it stays visible while the user scrolls.

import { html } from "../vendor/htm-preact/standalone.module.js";
import { leaderOf } from "./cluster/view.js";
import { TITLES } from "./connection/site.js";
import { timeOfDay } from "./shared/format.js";
import { to } from "./shared/route.js";

/** `groups` are the groups whose data the view shows. The style sheet also marks the cards below the notice. */
export function Outdated({ site, groups }) {
  const late = [...site.polls].filter(({ dueAt }) => dueAt <= Date.now());
  const cause = causeOf(site, groups, late);
  const isStopped = site.isFrozen || !site.door;
  const times = isStopped ? [Math.max(0, ...[...site.nodes.values()].map(({ statusAt }) => statusAt))] : [];
  const oldest = Math.min(...[...times, ...[...(isStopped ? site.polls : late)].map(({ answeredAt }) => answeredAt)].filter(Boolean));
  return html`<aside class="notice" aria-label="Age of the data" aria-live="polite">${cause ? html`<p class="outdated">
    <strong>Old data${oldest < Infinity ? `, from ${timeOfDay(oldest)}` : ""}.</strong> ${cause}${
      isStopped ? null : html` <a href=${to("cluster")}>See the nodes</a>`}</p>` : null}</aside>`;
}

function causeOf(site, groups, late) {
  if (!site.door) return "The connection to the cluster is lost. The page keeps trying.";
  if (site.isFrozen) return "The page is frozen.";
  // A node without a majority still answers some requests from its own memory, so responses alone prove nothing.
  const isDown = (group) => !leaderOf(site, group) && !site.of(group).some((node) => node.isAsked);
  const down = site.groups.filter((group) => groups.includes(group) && isDown(group));
  if (down.length) {
    const gone = new Set(down.flatMap((group) => site.of(group)).filter(({ isGone }) => isGone).map(({ id }) => id));
    return `${down.map((group) => TITLES[group]).join(", ")}: no leader with a majority can be reached.${
      gone.size ? ` Start or reconnect ${[...gone].join(", ")}.` : ""}`;
  }
  return late.length ? "An update has failed or is late." : null;
}
