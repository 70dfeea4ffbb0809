// Shows, explains and edits the settings of one queue.

import { html, useState } from "../../vendor/htm-preact/standalone.module.js";
import { Action } from "../shared/action.js";
import { useAnswer } from "../shared/components.js";
import { count } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { burst, exactBytes, exactDuration, most, mostPerTime } from "./exact.js";
import { Subject, configPlan } from "./plans.js";

const seconds = (value) => (value ? exactDuration(value) : "none");
const queueName = (name) => (name ? html`<${Name} of=${name} />` : "none");

/**
 * Maps each field of `/queue/config` to [label, format function, explanation]. A setting that an empty field unsets also
 * has the text for that state.
 */
const SETTINGS = {
  visibility: ["Time to acknowledge, seconds", exactDuration, "After this time, the message is redelivered. A consumer can ask for another time."],
  max_deliveries: ["Deliveries", most, "After this many failed deliveries, a message becomes a dead letter. 0: no limit."],
  retry_delay: ["Retry delay, seconds", seconds, "Delay after the first failed delivery. 0: no delay. Empty: 0, 1, 2, 4 s and so on after a nack.", "default backoff"],
  retry_factor: ["Retry factor", String, "Multiplies the delay after each further delivery."],
  retry_delay_max: ["Maximum retry delay, seconds", exactDuration, "The delay stops growing here."],
  message_ttl: ["Time to live, seconds", seconds, "A waiting message expires after this time, unless it has its own TTL. 0: never."],
  dedup_window: ["Deduplication window, seconds", exactDuration, "How long a dedup_id in window mode blocks duplicates."],
  keep: ["Remember ended jobs, seconds", seconds, "A job's status and result stay this long, unless it has its own time. Its record counts as a message. 0: no records."],
  max_messages: ["Messages", count, "Above this, new messages are refused. Dead letters do not count."],
  max_bytes: ["Bytes", exactBytes, "Above this, new messages are refused. The dead letters may take as much again. Until it is set, it follows the disk limit."],
  dead_letter_queue: ["Dead-letter queue", queueName, "New dead letters become messages of that queue, under its settings. It is created if necessary. While it is full, they stay here. Empty: keep them here."],
  max_dead: ["Dead letters", count, "Above this, the oldest are dropped. 0: keep none. Empty: keep all.", "no limit"],
  max_dead_bytes: ["Bytes of dead letters", exactBytes, "Above this, the oldest are dropped. 0: keep none. Empty: keep all.", "no limit"],
  dead_ttl: ["Dead letter lifetime, seconds", seconds, "Counted from its failure. Empty or 0: forever.", "forever"],
  concurrency: ["Concurrency", most, "Most messages in flight. 0: no limit."],
  per_second: ["Rate, per second", mostPerTime, "Most deliveries in a second. Fractions are allowed. 0: no limit."],
  burst: ["Burst", burst, "Most deliveries at once under a rate. 0: those of 0.1 s, and at least 1."],
  group_concurrency: ["Group concurrency", most, "Most messages of a message group in flight. Only 1 keeps their order, also during a retry delay. 0: no limit."],
  group_per_second: ["Group rate, per second", mostPerTime, "The rate of each message group. 0: no limit."],
  group_burst: ["Group burst", burst, "The burst of each message group."],
};

/** The only setting that is not a number. */
const NAMED = "dead_letter_queue";

/** The value that unsets a setting. */
const UNSET = "default";

/** The settings that can remove existing messages. */
const REMOVING = ["message_ttl", "dead_ttl", "max_dead", "max_dead_bytes"];
/** Additional timeout while the cluster counts these messages. */
const COUNTING_SECONDS_MAX = 60;
const REMOVALS = { messages: "Messages lost", dead: "Dead letters lost", expiring: "Messages that expire earlier" };

function describe(removes = {}) {
  return Object.keys(REMOVALS).filter((name) => removes[name]).map((name) => `${REMOVALS[name]}: ${count(removes[name])}.`).join(" ");
}

/** Shows what the settings in `body` would remove. */
function Preview({ site, body }) {
  const { answer } = useAnswer(site, "queue.config", { ...body, dry_run: true }, { every: 0 });
  const text = answer ? describe(answer.removes) || "No existing message is affected." : "This may remove existing messages.";
  return html`<p role="status"><strong>${text}</strong></p>
    <p>The new limits also apply to all later messages.</p>`;
}

/** `is` is the response of `/queue/stats`. */
export function Settings({ site, scope, is }) {
  const [typed, setTyped] = useState({});
  const now = (name) => is.settings[name] ?? emptyValue(name) ?? 0;
  const wanted = (name) => (typed[name] === "" ? emptyValue(name) ?? now(name) : name === NAMED ? typed[name] : Number(typed[name]));
  const changes = Object.keys(typed).map((name) => [name, now(name), wanted(name)]).filter(([, before, after]) => before !== after);
  return html`
    <fieldset class="fields" disabled=${!site.may("client")}>
      <legend class="unseen">Settings</legend>
      ${Object.entries(SETTINGS).map(([name, [label, , meaning]]) => html`<label key=${name}>
        <span>${label} <span class="quiet">now ${say(name, now(name))}</span></span>
        <input ...${name === NAMED ? { spellcheck: false, autocomplete: "off" } : { type: "number", min: 0, step: "any" }}
          value=${typed[name] ?? is.settings[name] ?? (emptyValue(name) === undefined ? 0 : "")}
          onInput=${(event) => setTyped({ ...typed, [name]: event.target.value })} />
        <span class="quiet">${meaning}</span></label>`)}
    </fieldset>
    ${site.may("client") ? html`<${Action} id="change-settings" name="Change settings" scope=${scope} disabled=${!changes.length}
      plan=${() => changePlan(site, is, changes, () => setTyped({}))} />` : null}`;
}

/** Returns the value that an empty field stands for, or undefined if it changes nothing. */
function emptyValue(name) {
  return name === NAMED ? "" : SETTINGS[name][3] && UNSET;
}

function say(name, value) {
  const [, format, , unsetText] = SETTINGS[name];
  return unsetText && value === UNSET ? unsetText : format(value);
}

/** `changes` has [name, old value, new value] for each setting. */
function changePlan(site, { queue, exists, settings_version: version }, changes, onSaved) {
  const body = { queue, ...Object.fromEntries(changes.map(([name, , after]) => [name, after])) };
  const mayRemove = REMOVING.some((name) => name in body);
  return {
    yes: "Change",
    says: html`<p>New settings for <${Subject} queue=${queue} />${exists ? "" : ", which this creates"}:</p>
      <ul>${changes.map(([name, before, after]) => {
        const [label, , meaning] = SETTINGS[name];
        return html`<li key=${name}>${label}: ${say(name, before)} → <strong>${say(name, after)}</strong>. ${meaning}</li>`;
      })}</ul>
      ${mayRemove ? html`<${Preview} site=${site} body=${body} />` : null}`,
    ...configPlan(body, version, mayRemove ? COUNTING_SECONDS_MAX : 0),
    run: async (send) => {
      const { removes } = await send();
      onSaved();
      return `The settings are changed. ${describe(removes)}`.trim();
    },
  };
}
