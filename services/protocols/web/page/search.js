// Searches the names of locks, queues and cache keys at once.

import { html } from "../vendor/htm-preact/standalone.module.js";
import { TITLES } from "./connection/site.js";
import { Problem, Search, Unreached, useAnswer } from "./shared/components.js";
import { bytes, count, plural } from "./shared/format.js";
import { Name } from "./shared/names.js";
import { change, read, to, withoutEmpty } from "./shared/route.js";
import { Pager, useScope } from "./shared/scope.js";

const ROWS_MAX = 20;
/** A search may read 100,000 names, so it is repeated less often than other requests. */
const AGAIN_MS = 10_000;

/** For each group: the operation, the list in its response, and a function that returns [name, link, summary]. */
const SOURCES = {
  lock: ["lock.list", "locks", ({ key, holder_count: holders, queue_length: waiting }) => [
    key, to("locks", { key }), `${plural(holders, "holder")}, ${count(waiting)} waiting`]],
  queue: ["queue.list", "queues", ({ queue, ready, in_flight: inFlight, delayed, dead, dead_elsewhere: moved = 0 }) => [
    queue, to("queues", { queue }),
    `${count(ready)} ready, ${count(inFlight)} in flight, ${count(delayed)} delayed, ${plural(dead + moved, "dead letter")}`]],
  cache: ["cache.lines", "lines", ({ key, type, bytes: size }) => [key, to("cache", { key }), `${type ?? "string"}, ${bytes(size)}`]],
};
const NOTHING = { lock: "No lock with a holder or a waiter", queue: "No queue", cache: "No key" };

/** The field in the header. The first input opens the results, and further input replaces them. */
export function SearchField({ text }) {
  const search = (typed) => {
    if (read().view === "search") change({ text: typed }, { replace: true });
    else location.hash = to("search", { text: typed });
  };
  return html`<div class="finder" role="search">
    <${Search} label="Search locks, queues and keys" placeholder="Search all names" value=${text} onChange=${search} /></div>`;
}

export function Results({ site, asked }) {
  const { text } = asked;
  return html`
    <div class="title"><h1>Search</h1>
      <p>${text ? html`names that contain <strong><${Name} of=${text} /></strong> (case-sensitive)`
        : "Type a part of a name into the search field."}</p></div>
    <${Unreached} site=${site} />
    ${text ? site.groups.map((group) => html`<${Found} key=${group} site=${site} group=${group} text=${text} />`) : null}`;
}

function Found({ site, group, text }) {
  const [operation, list, describe] = SOURCES[group];
  const scope = useScope(text);
  const body = withoutEmpty({ contains: text, after: scope.after, limit: ROWS_MAX, ...(group === "lock" && { blocked: true }) });
  const { answer, problem } = useAnswer(site, operation, body, { every: AGAIN_MS });
  const rows = answer?.[list].map(describe) ?? [];
  return html`<section class="card" aria-labelledby="found-${group}">
    <div class="title"><h2 id="found-${group}">${TITLES[group]}</h2></div>
    <${Problem} error=${problem} />
    ${answer && !rows.length ? html`<p class="quiet">${answer.next ? "No matches yet. Try the next page."
      : scope.after ? "This page has no matches." : `${NOTHING[group]} matches.`}</p>` : null}
    ${rows.length ? html`<ol class="plain results">${rows.map(([name, link, summary]) => html`
      <li key=${name}><a href=${link}><${Name} of=${name} /></a><span class="quiet">${summary}</span></li>`)}</ol>` : null}
    <${Pager} scope=${scope} next=${answer?.next} label="Pages of ${TITLES[group]}" />
  </section>`;
}
