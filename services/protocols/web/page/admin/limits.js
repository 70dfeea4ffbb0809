// Shows the limits of each group and their usage, and changes a limit or the cache's eviction policy.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { HIGH_PERCENT, limitsOf, percentOf } from "../cluster/limit_usage.js";
import { TITLES } from "../connection/site.js";
import { Action } from "../shared/action.js";
import { Problem, Said, useAnswer } from "../shared/components.js";
import { bytes, count } from "../shared/format.js";
import { Status, useScope } from "../shared/scope.js";

const UNITS = { GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10, B: 1 };

/** The effect of a limit that is set below its usage. */
const ABOVE_LIMIT = {
  rejects: "New requests are rejected until the usage is below it.",
  forgets: "The oldest data will be removed early.",
  evicts: "The oldest keys are removed at once, unless the eviction policy protects them.",
};

/** What a full cache does, by eviction policy. */
const POLICIES = {
  "copies-lru": "A full cache evicts only cached copies, and otherwise rejects writes. This is the default.",
  "volatile-first": "A full cache evicts plain strings. Those that Redis clients wrote without an expiry go last.",
  noeviction: "A full cache evicts nothing and rejects writes.",
  "volatile-lru": "A full cache evicts keys with an expiry, except locks, but including sessions.",
  "allkeys-lru": "A full cache evicts any key except locks, including job queues.",
};

export function Limits({ site }) {
  return site.groups.map((group) => html`<${Group} key=${group} site=${site} group=${group} />`);
}

function Group({ site, group }) {
  const { answer, problem } = useAnswer(site, "admin.limits", { group }, { group });
  const scope = useScope(group);
  return html`<section class="card" aria-labelledby="limits-${group}">
    <div class="title"><h2 id="limits-${group}">${TITLES[group]}</h2></div>
    <${Problem} error=${problem} />
    <${Status} scope=${scope} />
    ${answer && group === "cache" ? html`<${Eviction} site=${site} scope=${scope} />` : null}
    ${answer ? html`<table class="limits stacked">
      <thead><tr><th scope="col">Name</th><th scope="col">Used</th><th scope="col" class="number">Limit</th>
        <th scope="col" class="number">Default</th><td></td></tr></thead>
      <tbody>${limitsOf(answer, group).map(([name, limit]) => html`<tr key=${name}>
        <th scope="row"><code>${name}</code><div class="quiet"><${Said} text=${limit.what} /></div></th>
        <td class="wide" data-name="Used"><${Usage} limit=${limit} say=${formatOf(name)} /></td>
        <td class="number" data-name="Limit">${formatOf(name)(limit.value)}</td>
        <td class="number quiet" data-name="Default">${formatOf(name)(limit.default)}</td>
        <td class="action">${"default" in limit ? html`<${Change} group=${group} name=${name} limit=${limit} scope=${scope} />`
          : html`<span class="quiet">fixed</span>`}</td>
      </tr>`)}</tbody>
    </table>` : null}
  </section>`;
}

function Eviction({ site, scope }) {
  const { answer } = useAnswer(site, "cache.eviction", {}, { group: "cache", isOptional: true });
  if (!answer) return null;
  const plan = ({ policy }, bind) => ({
    title: "Change the eviction policy?",
    says: html`<div class="fields"><label><span>Policy</span>
        <select ...${bind("policy")}>${Object.keys(POLICIES).map((each) => html`<option value=${each}>${each}</option>`)}</select></label></div>
      <p>${POLICIES[policy]} This applies to all databases and clients at once.</p>`,
    requests: [{ operation: "cache.set_eviction", body: { policy } }],
    run: (send) => send().then(() => `The eviction policy is now \`${policy}\`.`),
  });
  return html`<div class="title">
    <p>Eviction policy: <code>${answer.policy}</code>. ${POLICIES[answer.policy]}${answer.legacy_lines
      ? ` It may also evict the keys from before an upgrade (${answer.legacy_lines}). Choosing this policy protects them.` : ""}</p>
    <${Action} id="eviction-policy" name="Change policy" scope=${scope} form=${{ policy: answer.policy }} plan=${plan} />
  </div>`;
}

function formatOf(name) {
  return name.includes("bytes") ? bytes : count;
}

function Usage({ limit: { used, value }, say }) {
  if (used === null) return html`<span class="quiet">not measured</span>`;
  const percent = percentOf({ used, value });
  return html`${say(used)} <span class="quiet">(${used && !percent ? "under 1" : count(percent)} %)</span>
    <svg class="usage ${percent >= HIGH_PERCENT ? "high" : ""}" viewBox="0 0 100 1" preserveAspectRatio="none" aria-hidden="true">
      <rect width=${Math.min(percent, 100)} height="1" /></svg>`;
}

function Change({ group, name, limit, scope }) {
  const say = formatOf(name);
  const exact = say === bytes ? Object.keys(UNITS).find((each) => limit.value % UNITS[each] === 0) : "B";
  const range = `from ${say(limit.least)} to ${say(limit.most)}`;
  const plan = ({ text, unit }, bind) => {
    const value = text === "" ? limit.default : Math.round(Number(text) * UNITS[unit]);
    return {
      title: `Change ${name} of ${TITLES[group]}?`,
      yes: "Change limit",
      says: html`<p><${Said} text=${limit.what} /></p>
        <div class="fields">
          <label><span>New limit</span>
            <input type="number" min="0" step=${say === bytes ? "any" : 1} ...${bind("text")} />
            <span class="quiet">Allowed ${range}. Leave it empty for the default.</span></label>
          ${say === bytes ? html`<label><span>Unit</span>
            <select ...${bind("unit")}>${Object.keys(UNITS).map((each) => html`<option value=${each}>${each}</option>`)}</select></label>` : null}
        </div>
        <p>Applies to the whole group at once: ${say(limit.value)} → <strong>${say(value)}</strong>.</p>
        ${limit.used > value ? html`<p class="caution">The current usage, ${say(limit.used)}, is above this limit. ${
          ABOVE_LIMIT[limit.when_full]}</p>` : null}`,
      obstacle: value >= limit.least && value <= limit.most ? null : `The limit must be ${range}.`,
      requests: [{ operation: "admin.set_limits", body: { group, limits: { [name]: text === "" ? null : value } }, group }],
      run: async (send) => `The limit \`${name}\` is now ${say((await send()).limits[name])}.`,
    };
  };
  const form = { text: String(limit.value / UNITS[exact]), unit: exact };
  return html`<${Action} id="change-limit" name="Change" scope=${scope} form=${form} plan=${plan} />`;
}
