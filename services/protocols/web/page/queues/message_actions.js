// Actions on the messages of one state: cancel, redrive and purge.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Action } from "../shared/action.js";
import { count, plural } from "../shared/format.js";
import { Subject } from "./plans.js";
import { sweepPlan } from "./sweeps.js";

/** The states that can be purged, as [name of the tab, name of one message]. */
const PURGED = { ready: ["ready", "ready message"], delayed: ["delayed", "delayed message"], dead: ["dead letters", "dead letter"] };

/** Describes the ids that have each `state` in the response of a cancel. */
const CANCELLED = {
  cancelled: (ids) => `${plural(ids.length, "message")} removed.`,
  in_flight: (ids) => `Still running, but not delivered again: ${ids.join(", ")}.`,
  dead: (ids) => `Not cancelled, because now among the dead letters: ${ids.join(", ")}.`,
  not_found: (ids) => `No longer in this queue: ${ids.join(", ")}.`,
};

/** True if the user can do something with the chosen messages of this state. */
export function mayChoose(site, state) {
  return site.may(state === "dead" ? "admin" : "client");
}

/** `counts` is the response of `/queue/stats` for the queue or the group of `query`. `chosen` has message ids. */
export function MessageActions({ site, scope, query, counts, chosen }) {
  const { state, group, text, source } = query;
  // These requests cannot apply the other filters, so they would affect messages that the list hides.
  const hint = text || source ? "This affects messages that the filter hides. Clear the filter first." : null;
  const forAll = { scope, hint, disabled: Boolean(hint) };
  const forChosen = { scope, disabled: !chosen.length };
  const ofGroup = group ? " of this group" : "";
  if (!mayChoose(site, state)) return null;
  return html`<span class="end">
    ${state === "dead" ? html`
      <${Action} id="redrive-chosen" name="Send back the ${chosen.length || ""} chosen" ...${forChosen}
        plan=${() => redriveChosenPlan(site, query, chosen)} />
      <${Action} id="redrive-all" name="Send back all ${count(counts.dead)}${ofGroup}" ...${forAll}
        plan=${() => redriveAllPlan(site, query, counts)} />`
      : html`<${Action} id="cancel-messages" name="Cancel the ${chosen.length || ""} chosen" ...${forChosen}
        plan=${() => cancelPlan(query, chosen)} />`}
    ${PURGED[state] && site.may("admin") ? html`
      <${Action} id="purge" name="Purge ${PURGED[state][0]}${ofGroup}" isDangerous ...${forAll}
        plan=${() => purgePlan(site, query, counts)} />` : null}
  </span>`;
}

function cancelPlan({ queue }, ids) {
  return {
    yes: "Cancel messages",
    says: html`<p>${plural(ids.length, "message")} of <${Subject} queue=${queue} /> will be removed permanently: ${ids.join(", ")}.</p>
      <p>A message that is running stays with its consumer, but is not delivered again.</p>`,
    requests: [{ operation: "queue.cancel", body: { queue, msg_ids: ids } }],
    run: async (send) => {
      const byState = Object.groupBy((await send()).results, ({ state }) => state);
      return Object.keys(CANCELLED).filter((state) => byState[state])
        .map((state) => CANCELLED[state](byState[state].map(({ msg_id: id }) => id))).join(" ");
    },
  };
}

function redriveChosenPlan(site, { queue, group }, ids) {
  return {
    yes: "Send back",
    says: html`<p>${plural(ids.length, "dead letter")} of <${Subject} queue=${queue} group=${group} />${
      " will be delivered again, as if for the first time"}: ${ids.join(", ")}.</p>`,
    ...sweepPlan(site, "queue.redrive", { queue, group, msg_ids: ids }, (answer) => redriven(answer, ids.length)),
  };
}

function redriveAllPlan(site, { queue, group }, { dead, mark }) {
  return {
    yes: "Send back",
    says: html`<p>${plural(dead, "dead letter")} of <${Subject} queue=${queue} group=${group} />${
      " will be delivered again, as if for the first time: all, on all pages."}</p>
      <p>Messages that fail from now on stay dead letters.</p>`,
    ...sweepPlan(site, "queue.redrive", { queue, group, as_of: mark }, (answer) => redriven(answer, dead)),
  };
}

function redriven({ moved, dead, limit }, planned) {
  const why = limit ? ` The queue is full (${limit}).` : missed(planned - moved, "dead letters");
  return `${plural(moved, "message")} sent back.${why} Dead letters left: ${count(dead)}.`;
}

function purgePlan(site, { queue, state, group }, counts) {
  const [tab, noun] = PURGED[state];
  const report = ({ purged }) => `${plural(purged, "message")} dropped.${missed(counts[state] - purged, tab)}`;
  return {
    says: html`<p>${plural(counts[state], noun)} of <${Subject} queue=${queue} group=${group} />${
      " will be deleted permanently: all, on all pages."}</p>
      <p>Messages that reach this state from now on stay.</p>
      ${counts.settings.keep ? html`<p>Their records stay for the queue's <code>keep</code>, and count towards its limits.</p>` : null}`,
    ...sweepPlan(site, "queue.purge", { queue, state, group, as_of: counts.mark }, report),
  };
}

/** Explains why an action has affected fewer messages than its dialog has counted. */
function missed(number, tab) {
  return number > 0 ? ` ${plural(number, "message")} had left "${tab}" in the meantime.` : "";
}
