// Lists the client connections of all nodes, busiest first, and closes one.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Action } from "../shared/action.js";
import { Missing, Search, useAnswers } from "../shared/components.js";
import { count, duration, plural, rate } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { change, withoutEmpty } from "../shared/route.js";
import { Status, useScope } from "../shared/scope.js";

const ROWS_MAX = 50;
/** More rows are requested than shown, because those of web pages are hidden afterwards. */
const FETCHED_MAX = 250;
const AGAIN_MS = 3000;

export function Connections({ site, asked }) {
  const all = [...site.nodes.values()].sort((a, b) => (a.id < b.id ? -1 : 1));
  const nodes = all.filter(({ id }) => !asked.node || id === asked.node);
  const body = withoutEmpty({ contains: asked.text, limit: FETCHED_MAX });
  const { answers, problems } = useAnswers(site, nodes, "admin.connections", body, AGAIN_MS);
  const scope = useScope([asked.text, asked.node, asked.pages]);
  const fetched = Object.entries(answers).flatMap(([node, { connections }]) => connections.map((each) => ({ ...each, node })));
  const listed = asked.pages ? fetched : fetched.filter((each) => !isOfPage(each));
  const total = Object.values(answers).reduce((sum, each) => sum + each.count, 0) - (fetched.length - listed.length);
  const busiest = listed.sort((a, b) => b.requests_per_s - a.requests_per_s).slice(0, ROWS_MAX);
  return html`<section class="card" aria-label="Client connections">
    <div class="title">
      <${Search} label="Client, protocol or user contains" value=${asked.text} onChange=${(text) => change({ text }, { replace: true })} />
      <label class="search"><span>Node</span>
        <select value=${asked.node ?? ""} onChange=${(event) => change({ node: event.target.value })}>
          <option value="">all</option>${all.map(({ id }) => html`<option value=${id}>${id}</option>`)}</select></label>
      <label class="switch"><input type="checkbox" checked=${Boolean(asked.pages)}
        onChange=${(event) => change({ pages: event.target.checked ? "shown" : "" })} /> Show web pages and relayed streams (${
          count(fetched.filter(isOfPage).length)})</label>
      ${Object.keys(answers).length ? html`<p>${plural(total, "connection")}</p>` : null}
    </div>
    <${Missing} what="connections" nodes=${nodes} problems=${problems} />
    <${Status} scope=${scope} />
    ${busiest.length ? html`<${Table} connections=${busiest} scope=${scope} />` : null}
    <p class="note">${total > ROWS_MAX ? `The busiest ${ROWS_MAX} are shown. ` : ""}The rate counts requests, not messages.${
      " Short-lived connections do not appear."}</p>
  </section>`;
}

function closing({ node, id, protocol, address, name, user }) {
  return {
    title: "Close this connection?",
    yes: "Close connection",
    says: html`<p>${node} closes the ${protocol} connection from <strong>${address}</strong>${
        name ? html` (<${Client} name=${name} />)` : null}${user ? html` of the user <strong>${user}</strong>` : null}.</p>
      <p>As in a network failure, its waiting requests are cancelled. Most clients reconnect.</p>`,
    requests: [{ operation: "admin.close_connection", body: { id }, node }],
    refusals: { no_such_connection: `The connection from ${address} was already closed.` },
    run: (send) => send().then(() => `The connection from ${address} is closed.`),
  };
}

/** A page has streams to its own node, which relays them to the other nodes. */
function isOfPage({ name }) {
  return isBrowser(name) || name.startsWith("relayed for ");
}

/** Every browser sends a user agent of over 100 characters that begins with "Mozilla/". */
function isBrowser(name) {
  return name.startsWith("Mozilla/");
}

function Client({ name }) {
  return isBrowser(name) ? html`<span title=${name}>web browser</span>` : html`<${Name} of=${name} />`;
}

function Table({ connections, scope }) {
  return html`<table class="connections stacked">
    <thead><tr>${["Client", "Node", "Protocol", "User"].map((name) => html`<th scope="col">${name}</th>`)}
      ${["Age", "Requests", "Rate"].map((name) => html`<th scope="col" class="number">${name}</th>`)}<td></td></tr></thead>
    <tbody>${connections.map((each) => html`<tr key="${each.node} ${each.id}">
      <th scope="row">${each.address}${each.name ? html`<div class="quiet"><${Client} name=${each.name} /></div>` : null}</th>
      <td data-name="Node">${each.node}</td>
      <td data-name="Protocol">${each.protocol}</td>
      <td data-name="User">${each.user ?? "–"}</td>
      <td class="number" data-name="Age">${duration(each.age_s)}</td>
      <td class="number" data-name="Requests">${count(each.requests)}</td>
      <td class="number" data-name="Rate">${rate(each.requests_per_s)}</td>
      <td class="action"><${Action} id="close-connection" name="Close" isDangerous scope=${scope} plan=${() => closing(each)} /></td>
    </tr>`)}</tbody>
  </table>`;
}
