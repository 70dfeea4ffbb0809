// Actions on a whole queue: send a message, purge and delete.

import { html, useEffect, useRef, useState } from "../../vendor/htm-preact/standalone.module.js";
import { parseWritten } from "../connection/json.js";
import { AskFirst, Problem } from "../shared/components.js";
import { plural } from "../shared/format.js";
import { Name, visible } from "../shared/names.js";
import { change } from "../shared/route.js";
import { Sweeps, sweep } from "./sweeps.js";

/**
 * `is` is the response of `/queue/stats`. `tell` is called with a message about the completed action. `pin(is)` stops
 * the updates of `is` until `pin(null)`.
 */
export function Actions({ site, queue, is, tell, pin }) {
  const [payload, setPayload] = useState('"test"');
  const [problem, setProblem] = useState(null);
  const name = html`<strong><${Name} of=${queue} /></strong>`;
  const send = async () => {
    const { msg_id: id } = await site.ask("queue.push", { queue, payload: parseWritten(payload) });
    tell(`Message ${id} is in the queue.`);
  };
  const pause = async (paused) => {
    await site.ask("queue.config", { queue, paused });
    tell(null);
  };
  /** True while the dialog of a started delete is open. */
  const isWatching = useRef(false);
  const stopWatching = () => {
    isWatching.current = false;
    pin(null);
  };
  useEffect(() => stopWatching, []);
  const remove = async () => {
    // The queue stops existing in the first step, but its dialog has to show the progress until the last.
    isWatching.current = true;
    pin(is);
    // Use `force` only if the confirmation dialog warned about in-flight messages.
    const answer = await sweep(site, "queue.delete", { queue, force: is.in_flight > 0 });
    if (!answer.ok) {
      stopWatching();
      throw new Error("Messages are now in flight. Nothing was deleted.");
    }
    if (answer.schedules) tell(`The queue is deleted. These schedules will recreate it: ${visible(answer.schedules.join(", "))}.`);
    else if (isWatching.current) change({ queue: "", state: "", text: "", from: "" });
  };
  const held = is.ready + is.delayed + is.dead + is.in_flight;
  return html`
    ${site.may("client") ? html`
      <${AskFirst} name="Send a message" yes="Send" onYes=${send}>
        <label>Payload, as JSON <textarea class="mono" rows="4" spellcheck="false" value=${payload}
          onInput=${(event) => setPayload(event.target.value)}></textarea></label>
        <p>Consumers of ${name} get it as usual.</p>
      <//>
      ${!is.exists ? null : is.settings.paused || is.held_for_s ? html`<button onClick=${() => pause(false).then(() => setProblem(null), setProblem)}>Resume queue</button>`
        : html`<${AskFirst} name="Pause queue" onYes=${() => pause(true)}>
          <p>${name} delivers nothing until it is resumed. Consumers can finish their current messages. New
            messages are accepted.</p><//>`}` : null}
    ${is.exists && site.may("admin") ? html`<${AskFirst} name="Delete queue" isDangerous onYes=${remove} onClose=${stopWatching}>
      <p>${name} is deleted permanently, with its settings and ${plural(held, "message")}.
        ${is.in_flight ? ` In flight: ${is.in_flight}. Their consumers are not notified and keep working.` : ""}</p>
      <${Sweeps} site=${site} queue=${queue} /><//>` : null}
    <${Problem} error=${problem} />`;
}

/** Button that drops all messages in one state. `label` is the display name of the state. */
export function Purge({ site, queue, state, label, count, tell }) {
  const purge = async () => {
    const { purged } = await sweep(site, "queue.purge", { queue, state });
    tell(`${plural(purged, "message")} dropped.`);
  };
  return html`<${AskFirst} name="Purge ${label}" isDangerous onYes=${purge}>
    <p>${plural(count, "message")} of <strong><${Name} of=${queue} /></strong> will be deleted permanently: all under "${label}", on
      all pages.</p><${Sweeps} site=${site} queue=${queue} /><//>`;
}
