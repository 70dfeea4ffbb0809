// Browses and searches the messages of a queue that are in one state.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Search, useAnswer } from "../shared/components.js";
import { count, plural } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { change, withoutEmpty } from "../shared/route.js";
import { Pager } from "../shared/scope.js";
import { Returning } from "./dead_letter_moves.js";
import { hasLimits } from "./limits.js";
import { STATES, toQueue } from "./links.js";
import { MessageActions, mayChoose } from "./message_actions.js";
import { MessageTable } from "./message_table.js";

const ROWS_MAX = 20;
const MESSAGE_ID = /^[1-9]\d{0,17}$/;

/** Polls the current page of messages. Sends no request for a tab that is not a state. */
export function usePeek(site, scope, { text, ...query }) {
  const body = withoutEmpty({ ...query, search: text, after: scope.after, limit: ROWS_MAX });
  return useAnswer(site, query.state in STATES ? "queue.peek" : null, body);
}

/** `is` is the response of `/queue/stats` for the queue, and `counts` that for the group of `query`, if it has one. */
export function Messages({ site, scope, query, peeked: { answer, at }, is, counts }) {
  const { state, text, group, source } = query;
  const messages = answer?.messages ?? [];
  const chosen = scope.chosen(messages.map(({ msg_id: id }) => id));
  const filter = (name) => (typed) => change({ [name]: typed }, { replace: true });
  return html`
    <div class="title filters">
      <${Search} label="Search" placeholder="id, payload or reason" value=${text} onChange=${filter("text")} />
      <${Search} label="Group" placeholder="exact name" value=${group} onChange=${filter("group")} />
      ${counts?.[state] ? html`<${MessageActions} site=${site} scope=${scope} query=${query} counts=${counts} chosen=${chosen} />` : null}
    </div>
    ${state === "ready" && counts && (source || messages.some((each) => each.source)) ? html`
      <${Returning} site=${site} scope=${scope} query=${query} counts=${counts} />` : null}
    ${state === "ready" && is?.held_up && !group && !source ? html`<p class="quiet">${
      hasLimits(is) ? "Waiting for their message group" : "Blocked by a message of the same group"}: ${count(is.held_up)}.</p>` : null}
    ${state === "dead" && is?.dead_elsewhere ? html`<${Forwarded} is=${is} query=${query} />` : null}
    ${MESSAGE_ID.test(text ?? "") ? html`<${OnOtherTab} site=${site} query=${query} />` : null}
    ${answer && !messages.length ? html`<p class="quiet">${answer.next ? "No matches yet. Try the next page."
      : scope.after ? "This page has no messages."
      : text || group || source ? "No message in this state matches." : "No message is in this state."}</p>` : null}
    ${messages.length ? html`<${MessageTable} scope=${scope} messages=${messages} state=${state} at=${at}
      mayChoose=${mayChoose(site, state)} />` : null}
    <${Pager} scope=${scope} next=${answer?.next} label="Pages of the queue" />`;
}

/** Links to the dead letters that are in the `dead_letter_queue`. */
function Forwarded({ is, query: { queue, text, group } }) {
  const letters = is.settings.dead_letter_queue;
  return html`<p class="quiet">Not listed here: <a href=${toQueue(letters, { state: "ready", source: queue, text, group })}>${
    plural(is.dead_elsewhere, "dead letter")} of this queue in <${Name} of=${letters} /></a>.</p>`;
}

/** Links to the message with the sought id if it is in another state. A list never mixes the states. */
function OnOtherTab({ site, query: { queue, state, text } }) {
  const { answer } = useAnswer(site, "queue.peek", { queue, msg_id: text }, { isOptional: true });
  if (!answer?.state || answer.state === state) return null;
  if (answer.state === "waiting") return html`<p>Message ${text} waits for its batch.</p>`;
  if (!(answer.state in STATES)) return html`<p>Message ${text} has ended. <code>mufakat queue job ${text}</code> shows its record.</p>`;
  return html`<p>Message ${text} is under <a href=${toQueue(queue, { state: answer.state, text })}>${STATES[answer.state]}</a>.</p>`;
}
