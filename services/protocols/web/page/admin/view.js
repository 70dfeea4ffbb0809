// The administration view, which has a tab for each task of an operator.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Unreached } from "../shared/components.js";
import { to } from "../shared/route.js";
import { Backups } from "./backups.js";
import { Connections } from "./connections.js";
import { Limits } from "./limits.js";
import { Members } from "./members.js";
import { Nodes } from "./nodes.js";

/** Maps the tab name in the URL to [label, component, the right that it needs]. */
const TABS = {
  nodes: ["Nodes", Nodes, "reader"],
  members: ["Members", Members, "reader"],
  limits: ["Limits", Limits, "cluster"],
  backups: ["Backups", Backups, "reader"],
  connections: ["Connections", Connections, "cluster"],
};

export function Admin({ site, asked }) {
  const shown = Object.hasOwn(TABS, asked.show) ? asked.show : "nodes";
  const [, Tab, right] = TABS[shown];
  return html`
    <div class="title">
      <h1>Admin</h1>
      <nav class="tabs" aria-label="Admin sections">${Object.entries(TABS).map(([show, [label]]) => html`
        <a href=${to("admin", { show })} aria-current=${show === shown ? "page" : null}>${label}</a>`)}</nav>
    </div>
    <${Unreached} site=${site} />
    ${site.may(right) ? html`<${Tab} site=${site} asked=${asked} />`
      : html`<p class="card">This tab needs a token with the role admin${
        site.prefixes ? " and without prefixes." : `. Your token has the role ${site.role}.`}</p>`}`;
}
