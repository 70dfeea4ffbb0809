// Shows the in-flight messages of each consumer of a queue, with their running and remaining times.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Countdown, Problem, useAnswer } from "../shared/components.js";
import { count, duration, plural } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { withoutEmpty } from "../shared/route.js";
import { Pager } from "../shared/scope.js";
import { toChanged } from "./links.js";

/** The largest `limit` that `queue.peek` accepts. */
const MESSAGES_MAX = 100;

export function Consumers({ site, scope, query: { queue, group, source } }) {
  const body = { queue, group, source, state: "in_flight", after: scope.after, limit: MESSAGES_MAX };
  const { answer, problem, at } = useAnswer(site, "queue.peek", withoutEmpty(body));
  const consumers = Object.values(Object.groupBy(answer?.messages ?? [], ({ consumer, node }) => JSON.stringify([consumer, node])));
  const isPaged = Boolean(scope.after || answer?.next);
  return html`
    <${Problem} error=${problem} />
    ${answer && !consumers.length ? html`<p class="quiet">${isPaged ? "This page has no messages." : "No messages are in flight."}</p>` : null}
    ${consumers.length ? html`<div class="scroll" tabindex="0" role="group" aria-label="Consumers"><table class="stacked">
      <thead><tr><th scope="col">Consumer</th><th scope="col">Message</th><th scope="col" class="number">Deliveries</th>
        <th scope="col" class="number">Running for</th><th scope="col" class="number">Times out in</th></tr></thead>
      ${consumers.map((messages) => html`<${Consumer} key=${messages[0].msg_id} isPaged=${isPaged} messages=${messages} at=${at} />`)}
    </table></div>` : null}
    <${Pager} scope=${scope} next=${answer?.next} label="Pages of the queue" />`;
}

function Consumer({ messages, isPaged, at }) {
  const [{ consumer, node }] = messages;
  return html`<tbody>${messages.map(({ msg_id: id, deliveries, running_s: running, due_in_s: due }, index) => html`<tr key=${id}>
    ${index ? null : html`<th scope="rowgroup" rowspan=${messages.length}>
      ${consumer ? html`<${Name} of=${consumer} /> <span class="quiet">via ${node}</span>` : "consumers without a name"}
      <div class="quiet">${plural(messages.length, "message")}${isPaged ? " on this page" : ""}</div></th>`}
    <td class="mono" data-name="Message"><a href=${toChanged({ state: "in_flight", text: id })}>${id}</a></td>
    <td class="number" data-name="Deliveries">${count(deliveries)}</td>
    <td class="number" data-name="Running for">${duration(running)}</td>
    <td class="number" data-name="Times out in"><${Countdown} seconds=${due} at=${at} /></td>
  </tr>`)}</tbody>`;
}
