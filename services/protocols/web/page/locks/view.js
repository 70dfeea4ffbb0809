// The locks view: the list of locks, the details of one lock, and the wait-for graph.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Past } from "../charts/item_charts.js";
import { Countdown, Problem, Tag, useAnswer } from "../shared/components.js";
import { Details } from "../shared/details_panel.js";
import { Filter, SortBy } from "../shared/filter_and_sort.js";
import { count, plural } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { change, to, withoutEmpty } from "../shared/route.js";
import { Pager, Status, useScope } from "../shared/scope.js";
import { ForceRelease, Release } from "./releases.js";
import { Graph } from "./wait_graph.js";

const ROWS_MAX = 50;

export function Locks({ site, asked }) {
  const isGraph = asked.show === "graph";
  return html`
    <div class="title">
      <h1>Locks</h1>
      <nav class="tabs" aria-label="Lock views">
        <a href=${to("locks", { ...asked, show: "" })} aria-current=${isGraph ? null : "page"}>Held</a>
        <a href=${to("locks", { ...asked, show: "graph" })} aria-current=${isGraph ? "page" : null}>Who waits for whom</a>
      </nav>
    </div>
    ${isGraph ? html`<${Graph} site=${site} asked=${asked} />` : html`
      <${List} site=${site} asked=${asked} />
      ${asked.key ? html`<${Lock} key=${asked.key} site=${site} name=${asked.key} />` : null}`}`;
}

function List({ site, asked }) {
  const { contains } = asked;
  const query = withoutEmpty({ contains, sort: asked.sort });
  const scope = useScope(query);
  const body = withoutEmpty({ ...query, after: scope.after, limit: ROWS_MAX, totals: true, blocked: true });
  const { answer, isOld, problem, at } = useAnswer(site, "lock.list", body, { isKept: true });
  return html`<section class="card" aria-label="Held locks">
    <div class="title">
      <${Filter} asked=${asked} />
      ${answer ? html`<p>Total: ${plural(answer.totals.locks, "lock")} and ${
        plural(answer.totals.waiting, "owner")} waiting</p>` : null}
    </div>
    <${Problem} error=${problem} />
    ${answer && !isOld && !answer.locks.length ? html`<p class="quiet">${answer.next ? "No matches yet. Try the next page."
      : `Nobody ${asked.sort ? "waits for" : "holds"} a lock${contains ? " with a matching name" : ""}.`}</p>` : null}
    ${answer?.locks.length || asked.sort ? html`<div class="scroll" tabindex="0" role="group" aria-label="Held locks"><table class="stacked">
      <thead><tr>
        <${SortBy} by="name" asked=${asked}>Lock<//><${SortBy} by="waiting" asked=${asked}>Waiting<//>
        <th scope="col">Held by</th><th scope="col" class="number">Expires in</th><th scope="col">Mode</th>
      </tr></thead>
      <tbody>${answer?.locks.map((lock) => html`<tr key=${lock.key} class=${lock.key === asked.key ? "chosen" : null}>
        <th scope="row"><a href=${to("locks", { ...asked, key: lock.key })}><${Name} of=${lock.key} /></a></th>
        <td class="number" data-name="Waiting">${lock.queue_length ? html`<${Tag} kind="waiting">${count(lock.queue_length)}<//>` : 0}</td>
        <td data-name="Held by">${lock.holder_count ? html`<${Name} of=${lock.holders[0].owner} />`
          : html`<span class="quiet">nobody, but waiters block it</span>`}${
          lock.holder_count > 1 ? html` <span class="quiet">and ${count(lock.holder_count - 1)} more</span>` : null}</td>
        <td class="number" data-name="Expires in">${
          lock.holder_count ? html`<${Countdown} seconds=${lock.holders[0].expires_in_s} at=${at} />` : "–"}</td>
        <td data-name="Mode">${lock.mode ?? "–"}</td>
      </tr>`)}</tbody>
    </table></div>` : null}
    <${Pager} scope=${scope} next=${answer?.next} isOld=${isOld} />
  </section>`;
}

/** Shows the holders of a lock, and its waiters in the order in which they will be served. */
function Lock({ site, name }) {
  const scope = useScope(name);
  const { answer, problem, at } = useAnswer(site, "lock.status", { key: name }, { every: 1000 });
  const tools = html`
    <a href=${to("locks", { show: "graph", key: name })}>Who waits for whom</a>
    ${answer?.held && site.may("admin") ? html`<${ForceRelease} scope=${scope} name=${name} lock=${answer} />` : null}`;
  return html`<${Details} of=${name} says=${answer ? stateOf(answer) : ""} tools=${tools} onClose=${() => change({ key: "" })}>
    <${Problem} error=${problem} />
    <${Status} scope=${scope} />
    ${answer?.held || answer?.queue_length ? html`<div class="halves">
      <${People} title="Holders" rows=${answer.holders} total=${answer.holder_count} columns=${[
        ["Token", (each) => html`<span class="number">${String(each.token)}</span>`],
        ["Expires in", (each) => html`<${Countdown} seconds=${each.expires_in_s} at=${at} />`],
        ...(site.may("client") ? [["If it is yours", (each) => html`<${Release} scope=${scope} name=${name} holder=${each} />`]] : []),
      ]} />
      <${People} title="Waiters, in order" rows=${answer.waiters} total=${answer.queue_length} columns=${[
        ["Times out in", (each) => html`<${Countdown} seconds=${each.deadline_in_s} at=${at} />`],
      ]} />
    </div>` : null}
    <h3 class="apart">History</h3>
    <${Past} site=${site} group="lock" item=${{ key: name }} />
  <//>`;
}

/** A waiter that also needs other locks keeps its place in line, so later requests wait although nobody holds the lock. */
function stateOf({ held, holder_count: holders, mode, queue_length: waiting }) {
  if (held) return `held by ${plural(holders, "owner")}, ${mode}`;
  return waiting ? `not held, but blocked by ${plural(waiting, "waiter")}` : "free";
}

function People({ title, rows, total, columns }) {
  return html`<div>
    <h3>${title}</h3>
    ${rows.length ? html`<div class="scroll" tabindex="0" role="group" aria-label=${title}><table class="stacked">
      <thead><tr><th scope="col">Owner</th><th scope="col">Mode</th><th scope="col">Via node</th>
        ${columns.map(([name]) => html`<th scope="col">${name}</th>`)}</tr></thead>
      <tbody>${rows.map((each, place) => html`<tr key=${each.token ?? `${place} ${each.owner}`}>
        <th scope="row"><${Name} of=${each.owner} /></th><td data-name="Mode">${each.mode}</td><td data-name="Via node">${each.node}</td>
        ${columns.map(([name, show]) => html`<td data-name=${name}>${show(each)}</td>`)}
      </tr>`)}</tbody>
    </table></div>` : html`<p class="quiet">Nobody.</p>`}
    ${total > rows.length ? html`<p class="quiet">and ${count(total - rows.length)} more</p>` : null}
  </div>`;
}
