// Shows, explains and edits the settings of one queue.

import { html, useState } from "../vendor/htm-preact/standalone.module.js";
import { bytes, count, duration } from "./format.js";
import { Name } from "./names.js";
import { AskFirst } from "./parts.js";

const seconds = (value) => (value ? duration(value) : "none");

/** Maps each field of `/queue/config` to [label, format function, explanation]. */
const SETTINGS = {
  visibility: ["Time to acknowledge, seconds", duration, "Then a message comes back, and another consumer gets it."],
  max_deliveries: ["Deliveries", count, "After so many, a message is a dead letter. 0: never."],
  retry_delay: ["Pause before it comes back, seconds", seconds, "After the first delivery in vain. 0: it comes back at once."],
  retry_factor: ["Growth of the pause", count, "With each further delivery it is so many times as long."],
  retry_delay_max: ["Longest pause, seconds", duration, "It grows no further."],
  message_ttl: ["Time to live, seconds", seconds, "A message that waits longer goes, unless it has a time of its own. 0: it stays."],
  dedup_window: ["One of a kind for, seconds", duration, "So long a dedup_id is taken that was sent for a window."],
  max_messages: ["Messages", count, "Beyond that, new ones are refused."],
  max_bytes: ["Bytes", bytes, "Beyond that, new messages are refused."],
  max_dead: ["Dead letters", count, "Beyond that, the oldest go."],
  max_dead_bytes: ["Bytes of dead letters", bytes, "Beyond that, the oldest go."],
  dead_ttl: ["Dead letters go after, seconds", seconds, "Since they were put in as messages. 0: they stay."],
};

/** `are` has the settings from `/queue/stats`. `tell` is called with a message about the completed action. */
export function Settings({ site, queue, are, tell }) {
  const [typed, setTyped] = useState({});
  const now = (name) => are[name] ?? 0;
  const changed = Object.keys(typed).filter((name) => typed[name] !== "" && Number(typed[name]) !== now(name));
  const save = async () => {
    await site.ask("queue.config", { queue, ...Object.fromEntries(changed.map((name) => [name, Number(typed[name])])) });
    setTyped({});
    tell("The settings are changed.");
  };
  return html`
    <fieldset class="fields" disabled=${!site.may("client")}>
      <legend class="unseen">Settings</legend>
      ${Object.entries(SETTINGS).map(([name, [label, say, meaning]]) => html`<label key=${name}>
        <span>${label} <span class="quiet">now ${say(now(name))}</span></span>
        <input type="number" min="0" step="any" value=${typed[name] ?? now(name)}
          onInput=${(event) => setTyped({ ...typed, [name]: event.target.value })} />
        <span class="quiet">${meaning}</span></label>`)}
    </fieldset>
    ${site.may("client") ? html`<${AskFirst} name="Change settings" yes="Change" disabled=${!changed.length} onYes=${save}>
      <p>From now on, this holds for <strong><${Name} of=${queue} /></strong>:</p>
      <ul>${changed.map((name) => {
        const [label, say, meaning] = SETTINGS[name];
        return html`<li key=${name}>${label}: ${say(now(name))} → <strong>${say(Number(typed[name]))}</strong>. ${meaning}</li>`;
      })}</ul><//>` : null}`;
}
