// The details of one queue: its status, its tabs, and the filters that the tabs share.

import { html, useRef } from "../../vendor/htm-preact/standalone.module.js";
import { Past } from "../charts/item_charts.js";
import { Problem, useAnswer } from "../shared/components.js";
import { Details } from "../shared/details_panel.js";
import { bytes, count, duration, plural } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { change, withoutEmpty } from "../shared/route.js";
import { Status, useScope } from "../shared/scope.js";
import { Actions } from "./actions.js";
import { Consumers } from "./consumers.js";
import { ChosenGroup, Groups } from "./groups.js";
import { Full, LongestSnoozed, limitOf } from "./limits.js";
import { CLOSED, STATES, toChanged, toQueue } from "./links.js";
import { Messages, usePeek } from "./messages.js";
import { Settings } from "./settings.js";
import { Sweeps } from "./sweeps.js";

const TABS = { ...STATES, consumers: "Consumers", groups: "Groups", history: "History", settings: "Settings" };
/** These tabs are about the whole queue, so they have no filters. */
const UNFILTERED = ["groups", "history", "settings"];
const STATS_MS = 1000;

export function QueueDetails({ site, asked }) {
  const { queue } = asked;
  const stats = useAnswer(site, "queue.stats", { queue }, { every: STATS_MS });
  const is = stats.answer;
  const state = useOpenTab(asked, is);
  const filters = UNFILTERED.includes(state) ? {} : { text: asked.text, group: asked.group, source: asked.source };
  const query = withoutEmpty({ queue, state, ...filters });
  const { group, source } = query;
  const scope = useScope(query);
  const ofGroup = useAnswer(site, group ? "queue.stats" : null, { queue, group }, { every: STATS_MS });
  const counts = group ? ofGroup.answer : is;
  const peeked = usePeek(site, scope, query);
  const isWide = is?.dead > 0 || state === "groups" || Boolean(group)
    || peeked.answer?.messages.some(({ failed, snoozed_s: snoozed }) => failed || snoozed);
  return html`<${Details} of=${queue} isWide=${isWide} says=${is ? html`<${Says} is=${is} />` : null}
      tools=${is ? html`<${Actions} site=${site} scope=${scope} is=${is} group=${group} />` : null} onClose=${() => change(CLOSED)}>
    <nav class="tabs" aria-label="Queue details">${Object.entries(TABS).map(([name, label]) => html`
      <a href=${UNFILTERED.includes(name) ? toQueue(queue, { state: name }) : toChanged({ state: name })}
        aria-current=${name === state ? "page" : null}>${label}
        ${name in STATES && !source ? html`<span class="quiet"> ${count(counts?.[name])}</span>` : null}</a>`)}</nav>
    <${Problem} error=${stats.problem ?? ofGroup.problem ?? peeked.problem} />
    <${Status} scope=${scope} />
    <${Sweeps} site=${site} queue=${queue} />
    ${state === "history" ? html`<${Past} site=${site} group="queue" item=${{ queue }} />`
      : state === "groups" ? is && html`<${Groups} site=${site} scope=${scope} is=${is} />`
      : state === "settings" ? is && html`<${Settings} site=${site} scope=${scope} is=${is} />`
      : html`
        ${group && is && counts ? html`<${ChosenGroup} site=${site} scope=${scope} is=${is} counts=${counts} />` : null}
        ${source ? html`<${ChosenSource} source=${source} />` : null}
        ${state === "consumers" ? html`<${Consumers} site=${site} scope=${scope} query=${query} />`
          : html`<${Messages} site=${site} scope=${scope} query=${query} peeked=${peeked} is=${is} counts=${counts} />`}`}
  <//>`;
}

/**
 * Returns the tab in the URL, or else the first state that has messages. The choice is made once, so that the tab
 * does not change while the user reads it. Returns undefined until the statistics `is` have arrived.
 */
function useOpenTab({ state: named }, is) {
  const first = useRef();
  if (is) first.current ??= ["ready", "dead", "in_flight", "delayed"].find((state) => is[state]) ?? "ready";
  return Object.hasOwn(TABS, named) ? named : first.current;
}

function Says({ is }) {
  if (!is.exists) return html`<strong>This queue does not exist.</strong> The first message creates it.`;
  const letters = is.settings.dead_letter_queue;
  return html`${bytes(is.bytes)}<${Full} is=${is} />${is.settings.paused ? ", paused: nothing is delivered" : ""}${
    is.records ? `, ${plural(is.records, "record")} of ended jobs` : ""}${
    is.waiting ? `, ${plural(is.waiting, "message")} waiting for a batch` : ""}${
    limitOf(is) ? `, limited by ${limitOf(is)}` : ""}${is.held_for_s ? `, held for another ${duration(is.held_for_s)}` : ""}${
    is.longest_snoozed_id ? html`, <${LongestSnoozed} is=${is} />` : null}${
    letters ? html`, dead letters go to <a href=${toQueue(letters)}><${Name} of=${letters} /></a>` : null}`;
}

function ChosenSource({ source }) {
  return html`<div class="title narrowed"><p>Only the dead letters that came from <a href=${toQueue(source)}><strong><${Name} of=${source} />
    </strong></a>. <a href=${toChanged({ source: "" })}>Show all sources</a></p></div>`;
}
