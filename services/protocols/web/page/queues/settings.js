// Shows, explains and edits the settings of one queue.

import { html, useState } from "../../vendor/htm-preact/standalone.module.js";
import { AskFirst, useAnswer } from "../shared/components.js";
import { bytes, count, duration } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { most, mostPerTime } from "./limits.js";

const seconds = (value) => (value ? duration(value) : "none");
const burst = (value) => (value ? count(value) : "automatic");

/**
 * Maps each field of `/queue/config` to [label, format function, explanation]. A setting that an empty field unsets also
 * has the text for that state.
 */
const SETTINGS = {
  visibility: ["Time to acknowledge, seconds", duration, "After this time, the message is redelivered."],
  max_deliveries: ["Deliveries", count, "At this limit, a message becomes a dead letter. 0: no limit."],
  retry_delay: ["Retry delay, seconds", seconds, "Delay after the first failed delivery. 0: no delay. Empty: 0, 1, 2, 4 s and so on after a nack.", "default backoff"],
  retry_factor: ["Retry factor", count, "Multiplies the delay after each further delivery."],
  retry_delay_max: ["Maximum retry delay, seconds", duration, "The delay stops growing here."],
  message_ttl: ["Time to live, seconds", seconds, "A waiting message expires after this time, unless it has its own TTL. 0: never."],
  dedup_window: ["Deduplication window, seconds", duration, "How long a dedup_id in window mode blocks duplicates."],
  max_messages: ["Messages", count, "Above this, new messages are refused."],
  max_bytes: ["Bytes", bytes, "Above this, new messages are refused. The dead letters may take as much again. Until it is set, it follows the disk limit."],
  max_dead: ["Dead letters", count, "Above this, the oldest are dropped. 0: keep none. Empty: keep all.", "no limit"],
  max_dead_bytes: ["Bytes of dead letters", bytes, "Above this, the oldest are dropped. 0: keep none. Empty: keep all.", "no limit"],
  dead_ttl: ["Dead letter lifetime, seconds", seconds, "Counted from its failure. Empty or 0: forever.", "forever"],
};

/** A queue has these settings only when all nodes support them. */
const LIMITS = {
  concurrency: ["Concurrency", most, "Most messages in flight. 0: no limit."],
  per_second: ["Rate, per second", mostPerTime, "Most deliveries in a second. Fractions are allowed. 0: no limit."],
  burst: ["Burst", burst, "Most deliveries at once under a rate. 0: those of 0.1 s, and at least 1."],
  group_concurrency: ["Group concurrency", most, "Most messages of a message group in flight or waiting for a retry. Only 1 keeps their order. 0: no limit."],
  group_per_second: ["Group rate, per second", mostPerTime, "The rate of each message group. 0: no limit."],
  group_burst: ["Group burst", burst, "The burst of each message group."],
};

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
  return html`<p role="status"><strong>${text}</strong></p>`;
}

/** `are` has the settings from `/queue/stats`. `tell` is called with a message about the completed action. */
export function Settings({ site, queue, are, tell }) {
  const [typed, setTyped] = useState({});
  const fields = "concurrency" in are ? { ...SETTINGS, ...LIMITS } : SETTINGS;
  const unsetText = (name) => fields[name][3];
  const now = (name) => are[name] ?? (unsetText(name) ? UNSET : 0);
  const wanted = (name) => (typed[name] !== "" ? Number(typed[name]) : unsetText(name) ? UNSET : now(name));
  const say = (name, value) => (value === UNSET ? unsetText(name) : fields[name][1](value));
  const changed = Object.keys(typed).filter((name) => wanted(name) !== now(name));
  const body = { queue, ...Object.fromEntries(changed.map((name) => [name, wanted(name)])) };
  const mayRemove = changed.some((name) => REMOVING.includes(name));
  const save = async () => {
    const { removes } = await site.ask("queue.config", body, { wait: mayRemove ? COUNTING_SECONDS_MAX : 0 });
    setTyped({});
    tell(`The settings are changed. ${describe(removes)}`.trim());
  };
  return html`
    <fieldset class="fields" disabled=${!site.may("client")}>
      <legend class="unseen">Settings</legend>
      ${Object.entries(fields).map(([name, [label, , meaning]]) => html`<label key=${name}>
        <span>${label} <span class="quiet">now ${say(name, now(name))}</span></span>
        <input type="number" min="0" step="any" value=${typed[name] ?? (now(name) === UNSET ? "" : now(name))}
          onInput=${(event) => setTyped({ ...typed, [name]: event.target.value })} />
        <span class="quiet">${meaning}</span></label>`)}
    </fieldset>
    ${site.may("client") ? html`<${AskFirst} name="Change settings" yes="Change" disabled=${!changed.length} onYes=${save}>
      <p>New settings for <strong><${Name} of=${queue} /></strong>:</p>
      <ul>${changed.map((name) => {
        const [label, , meaning] = fields[name];
        return html`<li key=${name}>${label}: ${say(name, now(name))} → <strong>${say(name, wanted(name))}</strong>. ${meaning}</li>`;
      })}</ul>
      ${mayRemove ? html`<${Preview} site=${site} body=${body} />` : null}<//>` : null}`;
}
