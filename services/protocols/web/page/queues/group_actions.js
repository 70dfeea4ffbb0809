// Actions on one message group: pause it, resume it, and edit or remove its exception.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Action } from "../shared/action.js";
import { burst, most, mostPerTime } from "./exact.js";
import { Subject, configPlan } from "./plans.js";

/** Maps each limit of an exception to [label, format function, explanation]. */
const LIMITS = {
  concurrency: ["Concurrency", most, "Most messages in flight. Only 1 keeps their order. 0: no limit."],
  per_second: ["Rate, per second", mostPerTime, "Most deliveries in a second. Fractions are allowed. 0: no limit."],
  burst: ["Burst", burst, "Most deliveries at once under a rate."],
};

/** Says one limit of a row of `/queue/exceptions`. A group with a rate of its own does not use the queue's burst. */
export function ownLimit(own, name) {
  if (name === "burst" && !own.burst) return own.per_second === null ? "default" : "automatic";
  return own[name] === null ? "default" : LIMITS[name][1](own[name]);
}

/** `own` is the group's row of `/queue/exceptions`. */
export function GroupActions({ scope, queue, own }) {
  const hasException = own.paused || Object.keys(LIMITS).some((name) => own[name] !== null);
  const form = Object.fromEntries(Object.keys(LIMITS).map((name) => [name, String(own[name] ?? "")]));
  return html`<span class="end">
    ${own.paused || own.held_for_s ? html`<${Action} id="resume-group" name="Resume group" scope=${scope} plan=${() => resumePlan(queue, own)} />`
      : html`<${Action} id="pause-group" name="Pause group" scope=${scope} plan=${() => pausePlan(queue, own)} />`}
    <${Action} id="edit-exception" name=${hasException ? "Edit exception" : "Add exception"} scope=${scope} form=${form}
      plan=${(typed, bind) => editPlan(queue, own, typed, bind)} />
    ${hasException ? html`
      <${Action} id="remove-exception" name="Remove exception" scope=${scope} plan=${() => removePlan(queue, own)} />` : null}
  </span>`;
}

function pausePlan(queue, { group, settings_version: version }) {
  return {
    says: html`<p>No message of <${Subject} queue=${queue} group=${group} /> is delivered until the group is resumed. Consumers
      can finish their current messages. New messages are accepted. Other groups continue.</p>`,
    ...configPlan({ queue, group, paused: true }, version),
    run: (send) => send().then(() => "The message group is paused."),
  };
}

function resumePlan(queue, { group, settings_version: version }) {
  return {
    says: html`<p>This ends the pause of <${Subject} queue=${queue} group=${group} />, and any worker's hold on that group. Its
      other limits stay.</p>`,
    ...configPlan({ queue, group, paused: false }, version),
    run: (send) => send().then(() => "The message group is resumed."),
  };
}

function editPlan(queue, own, typed, bind) {
  // Only a burst can be unset alone. The value 0 does that.
  const wanted = (name) => (typed[name] !== "" ? Number(typed[name]) : name === "burst" && own.burst ? 0 : null);
  const changed = Object.keys(LIMITS).filter((name) => wanted(name) !== own[name]);
  const changes = Object.fromEntries(changed.map((name) => [name, wanted(name)]));
  return {
    ...configPlan({ queue, group: own.group, ...changes }, own.settings_version),
    yes: "Save",
    says: html`<p>These limits apply only to <${Subject} queue=${queue} group=${own.group} />. An empty field means the queue's default for its groups.</p>
      <div class="fields">${Object.entries(LIMITS).map(([name, [label, , meaning]]) => html`<label key=${name}>
        <span>${label} <span class="quiet">now ${ownLimit(own, name)}</span></span>
        <input type="number" min="0" step="any" ...${bind(name)} />
        <span class="quiet">${meaning}</span></label>`)}</div>`,
    obstacle: !changed.length ? "Change a limit first." : !Object.values(changes).includes(null) ? null
      : "One limit cannot return to the default alone. Type a number, or remove the whole exception.",
    run: (send) => send().then(() => "The exception is saved."),
  };
}

function removePlan(queue, own) {
  return {
    says: html`<p>The queue's settings apply again to <${Subject} queue=${queue} group=${own.group} />. The group loses all
      limits of its own, and any pause or hold.</p>
      <ul>${Object.entries(LIMITS).filter(([name]) => own[name] !== null).map(([name, [label]]) => html`
        <li key=${name}>${label}: now ${ownLimit(own, name)}</li>`)}
        ${own.paused ? html`<li>The group is paused now, and will deliver again.</li>` : null}</ul>`,
    ...configPlan({ queue, group: own.group, reset: true }, own.settings_version),
    run: (send) => send().then(() => "The exception is removed."),
  };
}
