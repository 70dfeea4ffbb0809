// The details of one queue: browse and search messages, redrive dead letters, and see consumers and settings.

import { html, useRef, useState } from "../../vendor/htm-preact/standalone.module.js";
import { Past } from "../charts/item_charts.js";
import { stringify } from "../connection/json.js";
import { AskFirst, Countdown, Done, Pager, Problem, Search, Tag, useAnswer } from "../shared/components.js";
import { Details } from "../shared/details_panel.js";
import { ExpandingHead, ExpandingRow } from "../shared/expanding_rows.js";
import { bytes, count, duration, plural } from "../shared/format.js";
import { Json, Preview, Text, headline } from "../shared/long_text.js";
import { Name } from "../shared/names.js";
import { change, read, to, withoutEmpty } from "../shared/route.js";
import { Actions, Purge } from "./actions.js";
import { Consumers } from "./consumers.js";
import { Returning } from "./dead_letter_moves.js";
import { Exceptions, limitOf } from "./limits.js";
import { Settings } from "./settings.js";
import { Sweeps, sweep } from "./sweeps.js";

const ROWS_MAX = 20;
const STATES = { ready: "Ready", in_flight: "In flight", delayed: "Delayed", dead: "Dead letters" };
/** The tabs of a queue that are not message states. */
const OTHERS = { history: "History", consumers: "Consumers", settings: "Settings" };

/** Returns the URL that opens a queue and keeps the current state of the list. */
export function toQueue(queue, state) {
  return to("queues", { ...read().asked, queue, state, text: "", from: "" });
}

/** Tags a queue that has no room for another message of its average size, or too many dead letters. */
export function Full({ is }) {
  if (is.dead_fullness > 1) return html` <${Tag} kind="gone">full of dead letters<//>`;
  const held = is.ready + is.in_flight + is.delayed;
  const size = is.bytes - is.dead_bytes;
  const isFull = held >= is.settings.max_messages || size + size / Math.max(1, held) > is.settings.max_bytes;
  return isFull ? html` <${Tag} kind="gone">full<//>` : null;
}

export function Messages({ site, asked }) {
  const { queue, text, from } = asked;
  const stats = useAnswer(site, "queue.stats", { queue }, { every: 1000 });
  const state = useOpenState(asked.state, stats.answer);
  const isId = /^\d+$/.test(text ?? "");
  const sought = isId ? { msg_id: text } : { state, contains: text, after: from, limit: ROWS_MAX };
  const peeked = useAnswer(site, !state || state in OTHERS ? null : "queue.peek", withoutEmpty({ queue, ...sought }));
  const [chosen, setChosen] = useState(new Set());
  const [told, setTold] = useState(null);
  const [pinned, pin] = useState(null);
  const is = pinned ?? stats.answer;
  const messages = peeked.answer?.messages ?? [];
  const shown = peeked.answer?.state ?? state;
  const hasFailures = is?.dead > 0 || messages.some(({ failed }) => failed);
  const tell = (done) => {
    setTold(done);
    [stats, peeked].forEach((each) => each.again());
  };
  const sendBack = async (ids) => {
    const { moved, dead: left, limit } = await sweep(site, "queue.redrive", ids ? { queue, msg_ids: ids } : { queue });
    const why = limit ? ` The queue is full (${limit}).` : "";
    tell(`${plural(moved, "message")} sent back. Dead letters: ${count(moved + left)} before, ${count(left)} now.${why}`);
    setChosen(new Set());
  };
  const cancel = async () => {
    const { results } = await site.ask("queue.cancel", { msg_ids: [...chosen] });
    const gone = results.filter((each) => each.state === "cancelled").length;
    tell(`${plural(gone, "message")} cancelled.${gone < results.length ? " The others were already delivered." : ""}`);
    setChosen(new Set());
  };
  const mayCancel = (shown === "ready" || shown === "delayed") && site.may("client");
  const question = (number) => html`<p>${plural(number, "dead letter")} of <strong><${Name} of=${queue} /></strong>${
    " will be delivered again, as if for the first time."}</p><${Sweeps} site=${site} queue=${queue} />`;
  return html`<${Details} of=${queue} isWide=${hasFailures} says=${is ? html`<${Says} is=${is} />` : null}
      tools=${is ? html`<${Actions} site=${site} queue=${queue} is=${is} tell=${tell} pin=${pin} />` : null}
      onClose=${() => change({ queue: "", state: "", text: "", from: "" })}>
    <nav class="tabs" aria-label="Queue details">${Object.entries({ ...STATES, ...OTHERS }).map(([name, label]) => html`
      <a href=${to("queues", { ...asked, state: name, from: "" })} aria-current=${name === state ? "page" : null}>${label}
        ${name in STATES ? html`<span class="quiet"> ${count(is?.[name])}</span>` : null}</a>`)}</nav>
    <${Problem} error=${stats.problem ?? peeked.problem} />
    <${Done} text=${told} />
    <${Sweeps} site=${site} queue=${queue} />
    ${state === "history" ? html`<${Past} site=${site} group="queue" item=${{ queue }} />`
      : state === "consumers" ? html`<${Consumers} site=${site} asked=${asked} />`
      : state === "settings" ? is && html`<${Settings} site=${site} queue=${queue} are=${is.settings} tell=${tell} />
        ${"concurrency" in is.settings ? html`<${Exceptions} site=${site} asked=${asked} />` : null}`
      : html`
      <div class="title">
        <${Search} label="Message id or text" value=${text}
          onChange=${(typed) => change({ text: typed, from: "" }, { replace: true })} />
        ${is?.[shown] && (mayCancel || site.may("admin")) ? html`<span class="end">
          ${mayCancel ? html`<${AskFirst} name="Cancel the ${chosen.size || ""} chosen" yes="Cancel messages" disabled=${!chosen.size}
            onYes=${cancel}><p>${plural(chosen.size, "message")} of <strong><${Name} of=${queue} /></strong> will not be delivered.</p><//>` : null}
          ${shown === "dead" && site.may("admin") ? html`
            <${AskFirst} name="Send back the ${chosen.size || ""} chosen" yes="Send back" disabled=${!chosen.size}
              onYes=${() => sendBack([...chosen])}>${question(chosen.size)}<//>
            <${AskFirst} name="Send back all ${count(is.dead)}" yes="Send back" onYes=${() => sendBack(null)}>${question(is.dead)}<//>` : null}
          ${shown === "in_flight" || !site.may("admin") ? null : html`
            <${Purge} site=${site} queue=${queue} state=${shown} label=${STATES[shown].toLowerCase()} count=${is[shown]} tell=${tell} />`}
        </span>` : null}
      </div>
      ${shown === "ready" && messages.some(({ source }) => source) ? html`
        <${Returning} site=${site} queue=${queue} ready=${is?.ready} tell=${tell} />` : null}
      ${shown === "ready" && is?.held_up ? html`<p class="quiet">${
        limitOf(is) ? "Waiting for their message group" : "Blocked by a message of the same group"}: ${count(is.held_up)}.</p>` : null}
      ${peeked.answer && !messages.length ? html`<p class="quiet">${peeked.answer.next ? "No matches yet. Try the next page."
        : text ? "No message matches." : "No message is in this state."}</p>` : null}
      ${messages.length ? html`<${Table} messages=${messages} state=${shown} at=${peeked.at} chosen=${chosen}
        setChosen=${setChosen} mayChoose=${mayCancel || (shown === "dead" && site.may("admin"))} />` : null}
      <${Pager} after=${from} next=${peeked.answer?.next} onGo=${(next) => change({ from: next })}
        label="Pages of the queue" />`}
  <//>`;
}

/**
 * Returns the state in the URL, or else the first state that has messages. The choice is made once, so that the tab
 * does not change while the user reads it. Returns undefined until the statistics `is` have arrived.
 */
function useOpenState(named, is) {
  const first = useRef();
  if (is) first.current ??= ["ready", "dead", "in_flight", "delayed"].find((state) => is[state]) ?? "ready";
  return named ?? first.current;
}

function Says({ is }) {
  if (!is.exists) return html`<strong>This queue does not exist.</strong> The first message creates it.`;
  const letters = is.settings.dead_letter_queue;
  return html`${bytes(is.bytes)}<${Full} is=${is} />${is.settings.paused ? ", paused: nothing is delivered" : ""}${
    limitOf(is) ? `, limited by ${limitOf(is)}` : ""}${is.held_for_s ? `, held for another ${duration(is.held_for_s)}` : ""}${
    letters ? html`, dead letters go to <a href=${toQueue(letters)}><${Name} of=${letters} /></a>` : null}`;
}

function Table({ messages, state, at, chosen, setChosen, mayChoose }) {
  const turn = (ids, isIn) => {
    const next = new Set(chosen);
    ids.forEach((id) => (isIn ? next.add(id) : next.delete(id)));
    setChosen(next);
  };
  const ids = messages.map(({ msg_id: id }) => id);
  const haveFailed = messages.some(({ failed }) => failed);
  const haveSource = messages.some(({ source }) => source);
  return html`<div class="scroll" tabindex="0" role="group" aria-label="Messages"><table class="dense messages">
    <thead><tr>
      <${ExpandingHead} />
      ${mayChoose ? html`<th class="control"><input type="checkbox" aria-label="Choose all on this page"
        checked=${ids.every((id) => chosen.has(id))} onChange=${(event) => turn(ids, event.target.checked)} /></th>` : null}
      <th scope="col">Id</th>${haveFailed ? html`<th scope="col">Why it failed</th>` : null}<th scope="col">Payload</th>
      ${haveSource ? html`<th scope="col">From</th>` : null}
      ${state === "in_flight" ? html`<th scope="col">Consumer</th>` : null}
      <th scope="col" class="number">Age</th><th scope="col" class="number">Deliveries</th>
      ${TIMES[state] ? html`<th scope="col" class="number">${TIMES[state][0]}</th>` : null}
    </tr></thead>
    <tbody>${messages.map((each) => html`<${ExpandingRow} key=${each.msg_id} name=${each.msg_id} full=${html`<${Message} is=${each} />`}>
      ${mayChoose ? html`<td class="control"><input type="checkbox" aria-label="Choose ${each.msg_id}" checked=${chosen.has(each.msg_id)}
        onChange=${(event) => turn([each.msg_id], event.target.checked)} /></td>` : null}
      <th scope="row" class="mono">${each.msg_id}</th>
      ${haveFailed ? html`<td class="preview"><${Failed} how=${each.failed} /></td>` : null}
      <td class="preview">${each.group ? html`<span class="quiet">group <${Name} of=${each.group} /> </span>` : null}
        <code><${Preview} of=${stringify(each.payload)} /></code></td>
      ${haveSource ? html`<td data-name="From">${each.source ? html`<a href=${toQueue(each.source)}><${Name} of=${each.source} /></a>` : "–"}</td>` : null}
      ${state === "in_flight" ? html`<td data-name="Consumer">${each.consumer ? html`<${Name} of=${each.consumer} /> via ${each.node}` : "–"}</td>` : null}
      <td class="number" data-name="Age">${duration(each.age_s)}</td>
      <td class="number" data-name="Deliveries">${count(each.deliveries)}</td>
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

/** Shows everything that the message's row may cut off. */
function Message({ is: { failed, group, payload } }) {
  return html`
    ${failed ? html`<p class="quiet">Failed <${When} how=${failed} /></p>` : null}
    ${failed?.reason ? html`<${Text} of=${failed.reason} />` : null}
    <p class="quiet">Payload${group ? html`, in the group <${Name} of=${group} />` : null}</p>
    <${Json} of=${payload} />`;
}
