// The table of the messages in one state.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { stringify } from "../connection/json.js";
import { Countdown } from "../shared/components.js";
import { ExpandingHead, ExpandingRow } from "../shared/expanding_rows.js";
import { count, dateAndTime, duration } from "../shared/format.js";
import { Json, Preview, Text, headline } from "../shared/long_text.js";
import { Name } from "../shared/names.js";
import { toChanged } from "./links.js";

export function MessageTable({ scope, messages, state, at, mayChoose }) {
  const ids = messages.map(({ msg_id: id }) => id);
  const chosen = scope.chosen(ids);
  const haveSnoozed = messages.some((each) => "snoozed_s" in each);
  const haveFailed = messages.some(({ failed }) => failed);
  const haveSource = messages.some(({ source }) => source);
  return html`<div class="scroll" tabindex="0" role="group" aria-label="Messages"><table class="dense messages">
    <thead><tr>
      <${ExpandingHead} />
      ${mayChoose ? html`<th class="control"><input type="checkbox" aria-label="Choose all on this page"
        checked=${chosen.length === ids.length} onChange=${(event) => scope.choose(ids, event.target.checked)} /></th>` : null}
      <th scope="col">Id</th>${haveFailed ? html`<th scope="col">${haveSnoozed ? "Last reason" : "Why it failed"}</th>` : null}<th scope="col">Payload</th>
      ${haveSource ? html`<th scope="col">From</th>` : null}
      ${state === "in_flight" ? html`<th scope="col">Consumer</th>` : null}
      <th scope="col" class="number">Age</th><th scope="col" class="number">Deliveries</th>
      ${haveSnoozed ? html`<th scope="col" class="number">Held or snoozed for</th>` : null}
      ${TIMES[state] ? html`<th scope="col" class="number">${TIMES[state][0]}</th>` : null}
    </tr></thead>
    <tbody>${messages.map((each) => html`<${ExpandingRow} key=${each.msg_id} name=${each.msg_id} full=${html`<${Message} is=${each} state=${state} at=${at} />`}>
      ${mayChoose ? html`<td class="control"><input type="checkbox" aria-label="Choose ${each.msg_id}" checked=${chosen.includes(each.msg_id)}
        onChange=${(event) => scope.choose([each.msg_id], event.target.checked)} /></td>` : null}
      <th scope="row" class="mono">${each.msg_id}</th>
      ${haveFailed ? html`<td class="preview"><${Failed} how=${each.failed} /></td>` : null}
      <td class="preview">${each.group ? html`<span class="quiet">group <a
        href=${toChanged({ state, group: each.group })}><${Name} of=${each.group} /></a> </span>` : null}
        <code><${Preview} of=${stringify(each.payload)} /></code></td>
      ${haveSource ? html`<td data-name="From">${each.source ? html`<a href=${toChanged({ state, source: each.source })}><${Name} of=${each.source} /></a>` : "–"}</td>` : null}
      ${state === "in_flight" ? html`<td data-name="Consumer">${each.consumer ? html`<${Name} of=${each.consumer} /> via ${each.node}` : "–"}</td>` : null}
      <td class="number" data-name="Age">${duration(each.age_s)}</td>
      <td class="number" data-name="Deliveries">${count(each.deliveries)}</td>
      ${haveSnoozed ? html`<td class="number" data-name="Held or snoozed for">${duration(each.snoozed_s)}</td>` : null}
      ${TIMES[state] ? html`<td class="number" data-name=${TIMES[state][0]}><${Countdown} seconds=${each[TIMES[state][1]]} at=${at} /></td>` : null}
    <//>`)}</tbody>
  </table></div>`;
}

/** The countdown column of each state, as [heading, field]. */
const TIMES = { in_flight: ["Times out in", "due_in_s"], delayed: ["Ready in", "due_in_s"] };

/** Shows why the last delivery failed. */
function Failed({ how }) {
  if (!how) return "–";
  return html`<${Preview} of=${headline(how.reason ?? "") || "No reason was given."} /> <span class="quiet"><${When} how=${how} /></span>`;
}

function When({ how }) {
  return html`${duration(how.ago_s)} ago${how.consumer ? html`, with <${Name} of=${how.consumer} />` : null}`;
}

/** The node counts `seconds` until now only while the message is delayed. Otherwise the start is unknown. */
function Snoozed({ seconds, state, at }) {
  const since = Date.now() - (performance.now() - at) - seconds * 1000;
  return html`<p>${state === "delayed" ? `Held or snoozed by its consumers since ${dateAndTime(since)}.`
    : `Held or snoozed by its consumers for ${duration(seconds)}, until its latest delay ended.`} This uses no attempts.</p>`;
}

/** Shows everything that the message's row may cut off. */
function Message({ is: { failed, group, payload, snoozed_s: snoozed }, state, at }) {
  const isSnoozed = snoozed !== undefined;
  return html`
    ${isSnoozed ? html`<${Snoozed} seconds=${snoozed} state=${state} at=${at} />` : null}
    ${failed ? html`<p class="quiet">${isSnoozed ? "Reason given" : "Failed"} <${When} how=${failed} /></p>` : null}
    ${failed?.reason ? html`<${Text} of=${failed.reason} />` : null}
    <p class="quiet">Payload${group ? html`, in the group <${Name} of=${group} />` : null}</p>
    <${Json} of=${payload} />`;
}
