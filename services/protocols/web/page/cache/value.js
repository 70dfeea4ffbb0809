// Shows one cache value with its tags and TTL. The user can read it through a node.

import { html, useEffect } from "../../vendor/htm-preact/standalone.module.js";
import { KEEPS_NUMBERS } from "../connection/json.js";
import { Action } from "../shared/action.js";
import { Countdown, Problem, useAnswer } from "../shared/components.js";
import { Details } from "../shared/details_panel.js";
import { Json } from "../shared/long_text.js";
import { Name } from "../shared/names.js";
import { change } from "../shared/route.js";
import { Status, useScope } from "../shared/scope.js";
import { Delete, Edit, Invalidate } from "./changes.js";
import { Elements, FIRST_PAGE, useElements } from "./redis_collections.js";
import { STATES } from "./states.js";

/** Viewing a value is no hit, no use for eviction, and caches it on no node. A read through a node is all of these. */
export function Value({ site, asked }) {
  const name = asked.key;
  const scope = useScope(name);
  const line = useAnswer(site, "cache.line", { key: name }, { every: 1000 });
  const page = useElements(site, asked);
  const collection = page.answer?.ok ? page.answer : null;
  // A value can be large, so it is fetched only when its version changes.
  const value = useAnswer(site, !collection && page.answer ? "cache.line" : null, { key: name, with_value: true }, { every: 0 });
  useEffect(() => value.again(), [line.answer?.version]);
  const found = collection ?? value.answer;
  // The poll has the more recent countdown, but it can belong to another version than the value.
  const ofValue = line.answer?.version === value.answer?.version ? line.answer : value.answer;
  const mayChange = site.may("client");
  const mayEdit = mayChange && KEEPS_NUMBERS && value.answer && (!value.answer.ok || value.answer.editable);
  const tools = html`${site.of("cache").filter(({ stream }) => stream).map(({ id }) => html`
      <${Action} id="read-at-node" key=${id} name="Read at ${id}" isDirect scope=${scope} plan=${() => reading(name, id)} />`)}
    ${mayChange && found?.ok ? html`<${Delete} scope=${scope} name=${name} version=${found.version} />` : null}`;
  return html`<${Details} of=${name} says=${found ? (found.ok ? `version ${found.version}` : "absent") : ""} tools=${tools}
      isWide=${Boolean(collection)} onClose=${() => change({ ...FIRST_PAGE, key: "" })}>
    <${Problem} error=${value.problem ?? page.problem} />
    <${Status} scope=${scope} />
    ${value.answer?.placeholder ? html`<p>This value is too large to show. The text below only describes it.</p>` : null}
    ${value.answer?.ok ? html`<${Json} of=${value.answer.val} />` : null}
    ${line.answer?.ok ? html`<${Facts} line=${line.answer} at=${line.at} scope=${scope} mayChange=${mayChange} />` : null}
    ${collection ? html`<${Elements} site=${site} asked=${asked} scope=${page.scope} isOld=${page.isOld} page=${collection} />` : null}
    ${mayEdit ? html`<${Edit} scope=${scope} name=${name} line=${value.answer} secondsLeft=${ofValue?.expires_in_s ?? null} />` : null}
  <//>`;
}

function reading(key, node) {
  return {
    requests: [{ operation: "cache.get", body: { key }, node }],
    refusals: { not_found: `${node}: there is no such key.` },
    run: async (send) => {
      const { hit, source, state } = await send();
      return hit ? `${node} read it from ${source === "local" ? "memory" : "the log"}. There, the line is in state ${
        state} now (${STATES[state]}).` : `${node}: there is no such key.`;
    },
  };
}

function Facts({ line, at, scope, mayChange }) {
  return html`<dl class="facts">
    <dt>Expires in</dt><dd>${line.expires_in_s === null ? "never" : html`<${Countdown} seconds=${line.expires_in_s} at=${at} />`}</dd>
    <dt>Cached copy</dt><dd>${line.evictable ? "yes, evictable" : "no"}</dd>
    <dt>Tags</dt><dd>${line.tags.length ? line.tags.map((tag) => html`<div key=${tag}>${
      mayChange ? html`<${Invalidate} scope=${scope} tag=${tag} />` : html`<${Name} of=${tag} />`}</div>`) : "none"}</dd>
  </dl>`;
}
