// Moves messages from a dead-letter queue back to their original queues.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { AskFirst, Problem, useAnswer } from "../shared/components.js";
import { count, plural } from "../shared/format.js";
import { Name } from "../shared/names.js";

/** Explanations for the `trouble` field of a stopped move. */
const TROUBLES = {
  no_source: "The next message was never a dead letter.",
  queue_gone: "The next message's queue was deleted.",
  queue_full: "The next message's queue is full, or has too many dead letters.",
};

/** `ready` is the number of ready messages. `tell` is called with a message about the completed action. */
export function Returning({ site, queue, ready, tell }) {
  const { answer, problem, again } = useAnswer(site, "queue.moves", { queue });
  const last = answer?.moves[0];
  const isRunning = last?.state === "running";
  const begin = async () => {
    const begun = await site.ask("queue.move", { queue });
    again();
    tell(begun.ok ? `${plural(begun.count, "message")} on the way back.` : "A move is already running.");
  };
  return html`<div class="title">
    <p>Dead letters of other queues come here.
      ${isRunning || last?.trouble ? ` ${count(last.moved)} of ${count(last.count)} were moved. ${TROUBLES[last.trouble] ?? ""}` : ""}
      ${last?.blocked ? " The rest wait for an earlier message of their group." : ""}</p>
    ${site.may("admin") ? html`<span class="end">
      <${AskFirst} name="Send back all ${count(ready)}" yes="Send back" disabled=${isRunning} onYes=${begin}>
        <p>${plural(ready, "message")} of <strong><${Name} of=${queue} /></strong>${
          " will be delivered again, each in the queue that it came from."}</p><//></span>` : null}
    <${Problem} error=${problem} />
  </div>`;
}
