// The log view: the last Raft entries of each node of a group, and buttons that cause faults.

import { html, useState } from "../../vendor/htm-preact/standalone.module.js";
import { leaderOf, takesNoPart } from "../cluster/view.js";
import { TITLES } from "../connection/site.js";
import { Missing, Unreached } from "../shared/components.js";
import { to } from "../shared/route.js";
import { Controls } from "./controls.js";
import { Explanation } from "./explanation.js";
import { useLogs } from "./polling.js";
import { LogLegend, LogTable } from "./table.js";

export function Log({ site, asked }) {
  const { groups } = site;
  // The groups of other nodes become known a moment after the page has loaded.
  const group = Object.hasOwn(TITLES, asked.group) ? asked.group : (site.greeting.groups[0] ?? groups[0]);
  return html`
    <div class="title">
      <h1>Log</h1>
      <nav class="tabs" aria-label="Groups">${groups.map((each) => html`
        <a href=${to("log", { group: each })} aria-current=${each === group ? "page" : null}>${TITLES[each]}</a>`)}
      </nav>
    </div>
    <${Unreached} site=${site} />
    ${groups.includes(group) ? html`<${GroupLog} key=${group} site=${site} group=${group} />`
      : html`<p class="quiet">No node of this group has responded.</p>`}`;
}

function GroupLog({ site, group }) {
  const [isFull, setFull] = useState(false);
  const logs = useLogs(site, group);
  const nodes = site.of(group);
  const columns = nodes.map((node) => ({ node, ...logs[node.id] }));
  const leader = leaderOf(site, group);
  const problems = Object.fromEntries(columns.map(({ node, problem }) => [
    node.id, takesNoPart(node, group) ? new Error("The data on disk is unusable.") : problem]));
  return html`<div class="log-view">
    <div class="beside">
      <${Controls} site=${site} group=${group} leader=${leader} />
      <${Missing} what="current entries" nodes=${nodes} problems=${problems} />
      <${Explanation} site=${site} columns=${columns} leader=${leader} />
    </div>
    <section class="card" aria-label="Log of ${TITLES[group]}">
      <${LogTable} group=${group} columns=${columns} isFull=${isFull} />
      <${LogLegend} />
      <p class="note">
        <span>Followers are read just before the leader, so under load they seem further behind.${" "}
          <i>Freeze page</i> pauses the view.</span>
        <label><input type="checkbox" checked=${isFull} onChange=${() => setFull(!isFull)} />${" "}
          Show long descriptions in full</label></p>
    </section>
  </div>`;
}
