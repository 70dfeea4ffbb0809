// Actions on a whole queue: send a message, pause, resume and delete.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { parseField } from "../connection/json.js";
import { Action } from "../shared/action.js";
import { count, plural } from "../shared/format.js";
import { visible } from "../shared/names.js";
import { change } from "../shared/route.js";
import { CLOSED } from "./links.js";
import { Subject, configPlan } from "./plans.js";
import { sweepPlan } from "./sweeps.js";

/** `is` is the response of `/queue/stats`. `group` is the message group that the page shows, if any. */
export function Actions({ site, scope, is, group }) {
  const isStopped = is.settings.paused || is.held_for_s;
  return html`
    ${site.may("client") ? html`
      <${Action} id="send-message" name="Send a message" scope=${scope} form=${{ payload: '"test"', group: group ?? "" }}
        plan=${(typed, bind) => sendPlan(is, typed, bind)} />
      ${!is.exists ? null : isStopped ? html`<${Action} id="resume-queue" name="Resume queue" scope=${scope} plan=${() => resumePlan(is)} />`
        : html`<${Action} id="pause-queue" name="Pause queue" scope=${scope} plan=${() => pausePlan(is)} />`}` : null}
    ${is.exists && site.may("admin") ? html`
      <${Action} id="delete-queue" name="Delete queue" scope=${scope} isDangerous plan=${() => deletePlan(site, scope, is)} />` : null}`;
}

function sendPlan({ queue, exists, settings }, typed, bind) {
  const { value: payload, obstacle } = parseField(typed.payload);
  const name = html`<${Subject} queue=${queue} />`;
  return {
    yes: "Send",
    says: html`
      <label>Payload, as JSON <textarea class="mono" rows="4" spellcheck="false" ...${bind("payload")}></textarea></label>
      <div class="fields"><label>Message group, optional <input spellcheck="false" autocomplete="off" ...${bind("group")} /></label></div>
      <p>${!exists ? html`This creates the queue ${name}.`
        : settings.paused ? html`The message waits in ${name} until the queue is resumed.`
        : html`Consumers of ${name} get it as usual.`}</p>`,
    obstacle,
    requests: [{ operation: "queue.push", body: { queue, payload, group: typed.group || undefined } }],
    run: async (send) => `Message ${(await send()).msg_id} was sent.`,
  };
}

function pausePlan({ queue, settings_version: version }) {
  return {
    says: html`<p><${Subject} queue=${queue} /> delivers nothing until it is resumed. Consumers can finish their current
      messages. New messages are accepted, and waiting ones can still expire.</p>`,
    ...configPlan({ queue, paused: true }, version),
    run: (send) => send().then(() => "The queue is paused."),
  };
}

function resumePlan({ queue, settings_version: version }) {
  return {
    says: html`<p><${Subject} queue=${queue} /> delivers messages again. This ends its pause and any worker's hold on the
      whole queue. Paused message groups stay paused.</p>`,
    ...configPlan({ queue, paused: false }, version),
    run: (send) => send().then(() => "The queue is resumed."),
  };
}

function deletePlan(site, scope, is) {
  const { queue, mark, in_flight: inFlight, waiting = 0, records = 0 } = is;
  const report = ({ deleted, schedules }) => {
    if (!deleted) return "The queue was already deleted.";
    if (schedules) return `The queue is deleted. These schedules will recreate it: ${visible(schedules.join(", "))}.`;
    if (!scope.isOver) change(CLOSED);
    return null;
  };
  return {
    says: html`<p><${Subject} queue=${queue} /> is deleted permanently, with its settings and ${
      plural(is.ready + is.delayed + is.dead + inFlight + waiting, "message")}, in all message groups.
      ${records ? ` It also loses ${plural(records, "record")} of ended jobs, with their results.` : ""}
      ${inFlight ? ` In flight: ${count(inFlight)}. Their consumers keep working.` : ""}
      ${is.dead_elsewhere ? html` Its dead letters in <${Subject} queue=${is.settings.dead_letter_queue} /> stay there.` : null}</p>`,
    // Use `force` only if the dialog warns about in-flight messages.
    ...sweepPlan(site, "queue.delete", { queue, as_of: mark, force: inFlight > 0 }, report),
    refusals: {
      in_flight: "Messages are now in flight. Nothing was deleted.",
      changed: "The queue has newer messages than this dialog has counted. Nothing was deleted. Stop the senders, and try again.",
    },
  };
}
