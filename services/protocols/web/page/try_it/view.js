// Builds a form for every operation from `/openapi.json`, and shows the same call as shell and Python code.

import { html, useEffect, useMemo, useState } from "../../vendor/htm-preact/standalone.module.js";
import { parseWritten, stringify } from "../connection/json.js";
import { Action } from "../shared/action.js";
import { Said, Search, Tag } from "../shared/components.js";
import { count } from "../shared/format.js";
import { Json } from "../shared/long_text.js";
import { change, to } from "../shared/route.js";
import { Status, useScope } from "../shared/scope.js";
import { LANGUAGES } from "./code_snippets.js";
import { harmless } from "./examples.js";

const FAMILIES = { lock: "Locks", queue: "Queues", cache: "Cache", node: "Every node", admin: "For operators" };
/** Timeout for fetching `/openapi.json`, and the delay before a retry. */
const DESCRIBE_MS_MAX = 5000;
const AGAIN_MS = 2000;
/** The start of the prefilled names. */
const PREFIX = "try-it-";
/** The writes that only add something. With `dedup`, a message can also replace another one. */
const ADDING = new Set(["lock.acquire", "queue.enq", "queue.push"]);

export function TryIt({ site, asked }) {
  const { operations, isLost } = useOperations();
  const chosen = operations?.find(({ name }) => name === asked.operation) ?? operations?.find(({ name }) => name === "lock.acquire");
  const shown = operations?.filter(({ name, sentence }) => `${name} ${sentence}`.toLowerCase().includes((asked.find ?? "").toLowerCase()));
  return html`
    <h1>Try it</h1>
    ${isLost ? html`<p class="problem" role="alert">The node that served this page does not list its operations.
      Try the <a href="${site.address}/${to("try", asked)}">page of another node</a>.</p>` : null}
    ${operations ? html`<div class="try">
      <nav class="card operations" aria-label="Operations">
        <${Search} label="Find" value=${asked.find} onChange=${(find) => change({ find }, { replace: true })} />
        ${Object.entries(FAMILIES).map(([family, title]) => {
          const rows = shown.filter(({ name }) => name.startsWith(`${family}.`));
          return rows.length ? html`<h2>${title}</h2><ul class="plain">${rows.map(({ name }) => html`<li key=${name}>
            <a href=${to("try", { ...asked, operation: name })} aria-current=${name === chosen.name ? "page" : null}>${name}</a>
          </li>`)}</ul>` : null;
        })}
      </nav>
      <${Operation} key=${chosen.name} site=${site} operation=${chosen} />
    </div>` : null}`;
}

let described = null;

/**
 * Fetches the HTTP operations and their form fields. Only the node that served the page can be asked for them, so
 * the page fetches them early, while that node is alive.
 */
export function describe() {
  const signal = AbortSignal.timeout(DESCRIBE_MS_MAX);
  described ??= fetch("openapi.json", { signal }).then((response) => response.json()).then(rowsOf).catch((error) => {
    described = null;
    throw error;
  });
  return described;
}

function useOperations() {
  const [found, setFound] = useState({ operations: null, isLost: false });
  useEffect(() => {
    let timer;
    const ask = () => describe().then((operations) => setFound({ operations, isLost: false }), () => {
      setFound({ operations: null, isLost: true });
      timer = setTimeout(ask, AGAIN_MS);
    });
    ask();
    return () => clearTimeout(timer);
  }, []);
  return found;
}

function rowsOf({ paths, components }) {
  const resolve = (schema) => (schema?.$ref ? components.schemas[schema.$ref.split("/").at(-1)] : schema);
  return Object.entries(paths).flatMap(([path, methods]) => Object.entries(methods).filter(([, row]) => !row["x-same-as"]).map(([method, row]) => {
    const content = row.requestBody?.content["application/json"];
    const body = resolve(content?.schema);
    // If a field has two alternative names, one of them is required.
    const pairs = [body, ...(body?.allOf ?? [])].flatMap((each) => each?.oneOf ?? []).flatMap(({ required }) => required);
    const needed = new Set([...(body?.required ?? []), ...pairs]);
    const query = (row.parameters ?? []).filter((each) => each.in === "query");
    const fields = body
      ? Object.entries(body.properties ?? {}).map(([name, schema]) => ({ name, schema, isNeeded: needed.has(name) }))
      : query.map(({ name, schema, description, required }) => ({ name, schema: { description, ...schema }, isNeeded: required }));
    const example = content?.example ?? Object.fromEntries(query.filter((each) => "example" in each).map((each) => [each.name, each.example]));
    const isFile = Object.keys(row.responses[200]?.content ?? {}).some((type) => !type.includes("json"));
    return {
      name: row.operationId, method: method.toUpperCase(), path, sentence: row.summary, text: row.description,
      right: row["x-role"] ?? "public", group: row["x-group"], example, isFile,
      fields: fields.filter(({ schema }) => !schema["x-same-as"] && !schema["x-ignored"]).map((field) => ({ ...field, schema: plain(field.schema) })),
    };
  }));
}

/** Removes the null alternative from a schema. The user leaves the field empty instead. */
function plain(schema) {
  const kinds = schema.anyOf?.filter(({ type }) => type !== "null");
  return kinds?.length === 1 ? { ...schema, ...kinds[0] } : schema;
}

function Operation({ site, operation }) {
  const { name, method, path, sentence, text, right, fields, isFile } = operation;
  const scope = useScope();
  const example = harmless(operation, `${site.prefixes?.[0] ?? ""}${PREFIX}`);
  const [typed, setTyped] = useState(() => Object.fromEntries(Object.entries(example).map(([field, value]) => [
    field, typeof value === "string" ? value : stringify(value)])));
  const [answer, setAnswer] = useState(null);
  const [language, setLanguage] = useState("curl");
  const { body, wrong } = useMemo(() => bodyOf(fields, typed), [fields, typed]);
  const call = { ...operation, body, address: addressOf(site, operation), hasToken: right !== "public" && Boolean(site.token) };
  const isFit = !isFile && site.may(right) && !Object.keys(wrong).length;
  const isHarmless = method === "GET" || right === "reader" || (ADDING.has(name) && !body.dedup);
  const node = operation.group ? undefined : site.greeting.node;
  const wait = Number(body.wait) || 0;
  const plan = () => ({
    title: `Send ${name}?`,
    yes: `Send ${name}`,
    says: html`<p>This can change existing data or affect other users: <${Said} text=${sentence} /></p>
      ${node ? html`<p>The request goes to <strong>${node}</strong>.</p>` : null}<${Json} of=${body} />`,
    requests: [{ operation: name, body, node, wait }],
    closesAtOnce: wait > 0,
    run: async (send) => {
      const began = performance.now();
      setAnswer(null);
      const [status, told] = await send().then(
        (response) => [200, response], (error) => [error.status ?? "no answer", error.body ?? { detail: error.message }]);
      setAnswer({ status, told, ms: performance.now() - began });
      return `${name}: ${status}${told?.reason ? `, ${told.reason}` : ""}.`;
    },
  });
  return html`<section class="card" aria-labelledby="operation">
    <div class="title"><h2 id="operation">${name}</h2><p><code>${method} ${path}</code></p>
      ${right === "admin" ? html`<${Tag} kind="waiting">admin<//>` : null}</div>
    <p><${Said} text=${`${sentence} ${text ?? ""}`} /></p>
    <form class="fields" onSubmit=${(event) => event.preventDefault()}>
      ${fields.map((field) => html`<${Field} key=${field.name} field=${field} text=${typed[field.name] ?? ""} problem=${wrong[field.name]}
        onType=${(value) => setTyped({ ...typed, [field.name]: value })} />`)}
      ${isFile ? html`<p class="quiet">The response is a file or a stream. Use a call below.</p>`
        : !site.may(right) ? html`<p class="quiet">Your token has the role ${site.role}; this needs ${right}.</p>`
        : isHarmless ? html`<${Action} id="try-harmless" name="Send" submits isDirect disabled=${!isFit} scope=${scope} plan=${plan} />`
        : html`<${Action} id="try-change" name="Send" submits isDangerous disabled=${!isFit} scope=${scope} plan=${plan} />`}
    </form>
    ${answer ? html`<div role="status">
      <h3>${answer.status} <span class="quiet">after ${count(Math.round(answer.ms))} ms</span></h3>
      ${answer.told ? html`<${Json} of=${answer.told} />` : null}</div>`
      : scope.status.running ? html`<${Status} scope=${scope} />` : null}
    <div class="tabs" role="group" aria-label="The same call">${Object.keys(LANGUAGES).map((each) => html`
      <button aria-pressed=${each === language} onClick=${() => setLanguage(each)}>${each}</button>`)}</div>
    <pre class="call">${LANGUAGES[language](call)}</pre>
  </section>`;
}

function Field({ field: { name, schema, isNeeded }, text, problem, onType }) {
  const type = (event) => onType(event.target.value);
  const choices = schema.enum ?? (schema.type === "boolean" ? ["true", "false"] : null);
  const hint = schema.description ?? (schema.default || schema.default === 0 ? `default: ${stringify(schema.default)}` : "");
  return html`<label><span>${name}${isNeeded ? "" : html` <span class="quiet">optional</span>`}</span>
    ${choices ? html`<select value=${text} onChange=${type}><option value=""></option>
        ${choices.map((each) => html`<option value=${each}>${each}</option>`)}</select>`
      : html`<input value=${text} spellcheck="false" autocomplete="off" onInput=${type} aria-invalid=${problem ? "true" : null} />`}
    <span class="quiet"><${Said} text=${problem ?? hint} /></span></label>`;
}

/** Converts the form input to a request body. Empty fields are omitted. */
function bodyOf(fields, typed) {
  const body = {};
  const wrong = {};
  for (const { name, schema } of fields) {
    const text = typed[name];
    if (text === undefined || text === "") continue;
    if (schema.type === "string" || schema.enum) {
      body[name] = text;
      continue;
    }
    try {
      body[name] = parseWritten(text);
    } catch {
      // If the field accepts any JSON, treat input that is not valid JSON as a string.
      if (schema.type) wrong[name] = `This has to be JSON: ${schema.type}.`;
      else body[name] = text;
    }
  }
  return { body, wrong };
}

function addressOf(site, { group }) {
  const address = group && site.greeting.site[group]?.[0];
  // The page's own scheme may be that of a proxy.
  const hasTls = [...site.nodes.values()].some(({ status }) => status?.certificates?.clients !== undefined);
  return address ? `${hasTls ? "https" : "http"}://${address}` : site.address;
}
