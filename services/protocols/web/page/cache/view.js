// The cache view: a live table of each key's MESI state on each node, the largest keys, and the slow log.

import { html, useEffect, useRef, useState } from "../../vendor/htm-preact/standalone.module.js";
import { Past } from "../charts/item_charts.js";
import { useHistories } from "../charts/metric_history.js";
import { Countdown, LastSeen, Problem, Search, useAnswer } from "../shared/components.js";
import { Details } from "../shared/details_panel.js";
import { bytes, count } from "../shared/format.js";
import { escapedPrefix, Name } from "../shared/names.js";
import { change, to, withoutEmpty } from "../shared/route.js";
import { Pager, useScope } from "../shared/scope.js";
import { Largest } from "./largest_keys.js";
import { FIRST_PAGE } from "./redis_collections.js";
import { SlowLog } from "./slowlog.js";
import { Sharers, State, StatesLegend } from "./states.js";
import { Value } from "./value.js";

const ROWS_MAX = 50;
/** The Redis databases whose keys have a common prefix. Database 0 has none. */
const DATABASES = Array.from({ length: 15 }, (_, index) => index + 1);
/** A node records a sample every five seconds. */
const MINUTE_SAMPLES = 12;
/** Interval at which changes are rendered. */
const SHOW_MS = 150;
/** Interval at which the lines are reloaded. A new sharer changes their states without a watch event. */
const RELOAD_MS = 1000;
/** Maps the tab name in the URL to [label, component]. */
const TABS = { "": ["Keys", Grid], largest: ["Largest keys", Largest], slowlog: ["Slow log", SlowLog] };

export function Cache({ site, asked }) {
  const shown = Object.hasOwn(TABS, asked.tab) ? asked.tab : "";
  return html`
    <div class="title"><h1>Cache</h1>
      <nav class="tabs" aria-label="Cache sections">${Object.entries(TABS).map(([tab, [label]]) => html`
        <a href=${to("cache", { tab })} aria-current=${tab === shown ? "page" : null}>${label}</a>`)}</nav>
      <${HitRate} site=${site} /></div>
    <${TABS[shown][1]} site=${site} asked=${asked} />
    ${asked.key ? html`<${Value} key=${asked.key} site=${site} asked=${asked} />`
      : asked.history ? html`<${PrefixHistory} key=${asked.history} site=${site} pattern=${asked.history} />` : null}`;
}

/** `pattern` is the prefix followed by `*`, so that the URL can also name the empty prefix. */
function PrefixHistory({ site, pattern }) {
  const prefix = pattern.replace(/\*$/, "");
  return html`<${Details} of=${`${prefix}*`} says=${prefix ? "keys with this prefix" : "all keys"} onClose=${() => change({ history: "" })}>
    <${Past} site=${site} group="cache" item=${{ prefix }} />
  <//>`;
}

/** Shows the hit rate of the last minute, over all nodes. */
function HitRate({ site }) {
  const { histories } = useHistories(site, MINUTE_SAMPLES);
  const told = site.of("cache").filter(({ stream }) => stream).map(({ id }) => histories[id]);
  const sum = (column) => told.flatMap((each) => each?.columns[column] ?? []).reduce((a, b) => a + b, 0);
  const [hits, misses] = [sum("cache.hits_per_s"), sum("cache.misses_per_s")];
  if (hits + misses === 0) return html`<p>no reads in the last minute</p>`;
  return html`<p><strong>${Math.round((100 * hits) / (hits + misses))} %</strong> hit rate in the last minute</p>`;
}

function Grid({ site, asked }) {
  const stored = (prefix) => (asked.db ? escapedPrefix(asked.db, prefix) : prefix);
  const start = stored(asked.prefix ?? "");
  const scope = useScope(start);
  const body = withoutEmpty({ prefix: start, after: scope.after, limit: ROWS_MAX });
  const { answer, problem, at, again } = useAnswer(site, "cache.lines", body, { every: RELOAD_MS });
  const changed = useChanges(site, site.narrowed(asked.prefix ?? "").map(stored), answer?.lines, at, again);
  const nodes = site.of("cache");
  const lines = answer?.lines.map((line) => ({ ...line, ...changed.get(line.key) })) ?? [];
  return html`<section class="card" aria-label="Lines">
    <div class="title">
      <${Search} label="Begins with" value=${asked.prefix}
        onChange=${(prefix) => change({ prefix }, { replace: true })} />
      <label class="search"><span>Redis database</span>
        <select value=${asked.db ?? ""} onChange=${(event) => change({ db: event.target.value })}>
          <option value="">${asked.prefix ? "0" : "all"}</option>${DATABASES.map((db) => html`<option value=${db}>${db}</option>`)}
        </select></label>
      ${site.narrowed(asked.prefix ?? "").map((prefix) => html`
        <a href=${to("cache", { ...asked, key: "", history: `${stored(prefix)}*` })}>History of ${
          prefix === (asked.prefix ?? "") ? "these keys" : `${prefix}*`}</a>`)}
    </div>
    <${StatesLegend} nodes=${nodes} />
    <${Sharers} sharers=${answer?.sharers} />
    <${Problem} error=${problem} />
    ${answer && !lines.length ? html`<p class="quiet">Nothing is cached${asked.db ? " in this database" : ""}${asked.prefix ? " with this prefix" : ""}.</p>` : null}
    ${lines.length ? html`<div class="scroll" tabindex="0" role="group" aria-label="Lines"><table class="grid stacked">
      <thead><tr><th scope="col">Key</th><th scope="col">Type</th>
        ${nodes.map((node) => html`<th scope="col" class="cell">${node.id}<${LastSeen} node=${node} /></th>`)}
        <th scope="col" class="number">Version</th><th scope="col" class="number">Size</th>
        <th scope="col" class="number">TTL</th><th scope="col">Invalidations</th></tr></thead>
      <tbody>${lines.map((line) => html`<tr key=${line.key} class=${line.key === asked.key ? "chosen" : null}>
        <th scope="row"><a href=${to("cache", { ...asked, ...FIRST_PAGE, key: line.key, history: "" })}><${Name} of=${line.key} /></a></th>
        <td data-name="Type">${line.type ?? "string"}</td>
        ${nodes.map((node) => html`<td class="cell" data-name=${node.id}><${State} state=${line.states[node.id] ?? "I"} node=${node} /></td>`)}
        <td class="number" data-name="Version">${count(line.version)}</td>
        <td class="number" data-name="Size">${bytes(line.bytes)}</td>
        <td class="number" data-name="TTL">${line.expires_in_s === null ? "never" : html`<${Countdown} seconds=${line.expires_in_s} at=${at} />`}</td>
        <td data-name="Invalidations">${line.pending?.length ? `waits for ${line.pending.join(", ")}` : "none"}</td>
      </tr>`)}</tbody>
    </table></div>` : null}
    <${Pager} scope=${scope} next=${answer?.next} />
  </section>`;
}

/**
 * Returns the version and states of each key that changed since `lines` was fetched at time `at`. Calls `again` to
 * reload the lines when a key is added or removed. Renders only a few times per second, even under heavy writes.
 */
function useChanges(site, prefixes, lines, at, again) {
  const [changed, setChanged] = useState(new Map());
  const shown = useRef();
  shown.current = { again, keys: new Set(lines?.map(({ key }) => key)), isWhole: lines && lines.length < ROWS_MAX };
  useEffect(() => setChanged(new Map()), [at]);
  const [node] = site.connected("cache");
  useEffect(() => {
    let timer;
    let news = new Map();
    let isOther = false;
    if (!node) return undefined;
    const show = () => {
      timer = undefined;
      if (isOther) shown.current.again();
      else setChanged((before) => new Map([...before, ...news]));
      news = new Map();
      isOther = false;
    };
    const onEvent = (event, { key, version, states }) => {
      const isThere = event === "write" || event === "fill";
      const isKnown = shown.current.keys.has(key);
      if (site.isFrozen || !key || (!isKnown && !shown.current.isWhole)) return;
      if (isThere && isKnown) news.set(key, { version, states });
      else isOther = true;
      timer ??= setTimeout(show, SHOW_MS);
    };
    const stops = prefixes.map((prefix) => node.stream.follow("cache.watch", { prefix }, onEvent, () => {}));
    return () => {
      clearTimeout(timer);
      stops.forEach((stop) => stop());
    };
  }, [node?.stream, JSON.stringify(prefixes)]);
  return changed;
}
