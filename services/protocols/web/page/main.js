// Entry point of a node's web page. Renders the common layout and the selected view.

import { html, render, useEffect, useMemo, useState } from "../vendor/htm-preact/standalone.module.js";
import { Admin } from "./admin/view.js";
import { Cache } from "./cache/view.js";
import { Charts } from "./charts/view.js";
import { Cluster } from "./cluster/view.js";
import { GROUPS, Site } from "./connection/site.js";
import { Locks } from "./locks/view.js";
import { Log } from "./log/view.js";
import { Outdated } from "./outdated_notice.js";
import { Queues } from "./queues/view.js";
import { Results, SearchField } from "./search.js";
import { Dialogs } from "./shared/action.js";
import { useSite } from "./shared/components.js";
import { localZone } from "./shared/format.js";
import { to, useRoute } from "./shared/route.js";
import { TryIt, describe } from "./try_it/view.js";

/**
 * Maps the view name in the URL to [menu label, component, the groups whose replicated data it shows]. The search has
 * a field instead of a menu item.
 */
const VIEWS = {
  cluster: ["Cluster", Cluster],
  locks: ["Locks", Locks, ["lock"]],
  queues: ["Queues", Queues, ["queue"]],
  cache: ["Cache", Cache, ["cache"]],
  log: ["Log", Log],
  charts: ["Charts", Charts, GROUPS],
  admin: ["Admin", Admin],
  try: ["Try it", TryIt],
  search: ["Search", Results, GROUPS],
};
/** The token is kept only in session storage, so it is deleted when the tab closes. */
const TOKEN = "mufakat.token";
const THEME = "mufakat.theme";

function Page() {
  const [token, setToken] = useState(() => sessionStorage.getItem(TOKEN) ?? "");
  const site = useMemo(() => new Site(token), [token]);
  const { view, asked } = useRoute();
  const [title, View, groups = []] = Object.hasOwn(VIEWS, view) ? VIEWS[view] : VIEWS.cluster;
  useSite(site);
  useEffect(() => {
    site.start();
    return () => site.stop();
  }, [site]);
  useEffect(() => {
    describe().catch(() => {});
  }, []);
  useEffect(() => {
    document.title = `${title} · Mufakat`;
  }, [title]);
  const keepToken = (text) => {
    sessionStorage.setItem(TOKEN, text);
    setToken(text);
  };
  return html`
    <header>
      <a class="skip" href="#main" onClick=${skip}>Skip to the content</a>
      <a class="brand" href=${to("cluster")}><img src="web/page/logo.svg" alt="" width="26" height="26" />Mufakat</a>
      <nav aria-label="Views">
        ${Object.entries(VIEWS).filter(([name]) => name !== "search").map(([name, [label, shown]]) => html`
          <a href=${to(name)} aria-current=${shown === View ? "page" : null}>${label}</a>`)}
      </nav>
      ${site.needsToken ? null : html`<${SearchField} text=${View === Results ? asked.text : ""} />`}
      <div class="tools">
        <${Freeze} site=${site} />
        <${Theme} />
        ${token ? html`<button onClick=${() => keepToken("")}>Forget token</button>` : null}
      </div>
    </header>
    ${site.nodes.size && !site.needsToken ? html`<${Outdated} site=${site} groups=${groups} />` : null}
    <${Dialogs} site=${site}><main id="main" tabindex="-1">
      ${site.needsToken ? html`<${AskToken} problem=${token ? site.problem : null} onToken=${keepToken} />`
        : site.nodes.size ? html`<${Limited} site=${site} /><${View} site=${site} asked=${asked} />`
        : html`<p class=${site.problem ? "problem" : "quiet"} role="status">${site.problem ?? "Connecting…"}</p>`}
    </main><//>
    <footer>
      <span>${site.greeting ? `Served by ${site.greeting.node}, ${versionsOf(site)} · ` : ""}Times of day are in ${localZone()} · </span>
      <a href="${site.address}/docs">HTTP interface</a>
    </footer>`;
}

/** Returns the version text. If the nodes differ, as during an upgrade, it lists the nodes of each version. */
function versionsOf(site) {
  const known = [...site.nodes.values()].filter(({ status }) => status);
  const versions = [...new Set(known.map(({ status }) => status.version))];
  if (versions.length < 2) return `version ${versions[0] ?? site.greeting.version}`;
  const nodesOf = (version) => known.filter(({ status }) => status.version === version).map(({ id }) => id).sort();
  return `different releases: ${versions.sort().map((version) => `${version} on ${nodesOf(version).join(", ")}`).join("; ")}`;
}

function skip(event) {
  event.preventDefault();
  document.getElementById("main").focus();
}

function Limited({ site }) {
  if (!site.prefixes) return null;
  return html`<p class="hint">Your token shows only names that begin with ${site.prefixes.map((prefix, index) => html`${
    index ? " or " : ""}<code>${prefix}</code>`)}. Some totals count all names.</p>`;
}

/** Button that pauses the page's updates. The cluster is not affected. */
function Freeze({ site }) {
  return html`<button aria-pressed=${site.isFrozen} onClick=${() => site.freeze(!site.isFrozen)}>Freeze page</button>`;
}

function Theme() {
  const [theme, setTheme] = useState(() => localStorage.getItem(THEME) ?? "");
  useEffect(() => {
    document.documentElement.dataset.theme = theme;
    localStorage.setItem(THEME, theme);
  }, [theme]);
  return html`<label class="theme"><span class="unseen">Colours</span>
    <select value=${theme} onChange=${(event) => setTheme(event.target.value)}>
      <option value="">Auto</option><option value="light">Light</option><option value="dark">Dark</option>
    </select></label>`;
}

function AskToken({ problem, onToken }) {
  const [text, setText] = useState("");
  const [isOdd, setOdd] = useState(false);
  const enter = (event) => {
    event.preventDefault();
    const typed = text.trim();
    // An HTTP header allows only printable ASCII. The usual mistake is curly quotes from a word processor.
    setOdd(/[^!-~]/.test(typed));
    if (/^[!-~]+$/.test(typed)) onToken(typed);
  };
  return html`<form class="token card" onSubmit=${enter}>
    <h1>This cluster needs a token</h1>
    <p>Use a token from <code>MUFAKAT_AUTH_TOKENS</code> or the token file. The role <code>reader</code> is enough for
      viewing. The token is kept until you close this tab.</p>
    ${isOdd ? html`<p class="problem" role="alert">A token has only ASCII letters, digits and punctuation. Check what you pasted.</p>`
      : problem ? html`<p class="problem" role="alert">This token is unknown.</p>` : null}
    <label>Token <input type="password" autocomplete="current-password" value=${text}
      onInput=${(event) => setText(event.target.value)} /></label>
    <button class="strong">Show the cluster</button>
  </form>`;
}

// The placeholder of index.html stays only if a script fails to load, for example because the network has changed.
document.body.replaceChildren();
render(html`<${Page} />`, document.body);
