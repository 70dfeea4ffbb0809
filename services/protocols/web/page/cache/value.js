// Shows one cache value. The user can read it through a node, or edit it with its tags and TTL.

import { html, useEffect, useState } from "../../vendor/htm-preact/standalone.module.js";
import { KEEPS_NUMBERS, parseWritten, stringify } from "../connection/json.js";
import { AskFirst, Countdown, Problem, useAnswer } from "../shared/components.js";
import { Details } from "../shared/details_panel.js";
import { duration, plural } from "../shared/format.js";
import { Json } from "../shared/long_text.js";
import { Name, visible } from "../shared/names.js";
import { change } from "../shared/route.js";
import { Elements, FIRST_PAGE, useElements } from "./redis_collections.js";
import { STATES } from "./states.js";

/** Viewing a value does not cache it on any node. An explicit read through a node does, like a client's read. */
export function Value({ site, asked }) {
  const name = asked.key;
  const line = useAnswer(site, "cache.line", { key: name }, { every: 1000 });
  const page = useElements(site, asked);
  const collection = page.answer?.ok ? page.answer : null;
  const isJson = !collection && page.answer;
  const value = useAnswer(site, isJson ? "cache.get" : null, { key: name, stale_ok: true }, { every: 0 });
  /** The edit in progress (see `draftOf`), or null. */
  const [draft, setDraft] = useState(null);
  const [told, setTold] = useState(null);
  const [problem, setProblem] = useState(null);
  const found = collection ? { hit: true, version: collection.version } : value.answer;
  const version = line.answer?.ok ? line.answer.version : 0;
  const again = () => [line, page, value].forEach((each) => each.again());
  useEffect(() => value.again(), [version]);
  const act = async (work) => {
    setProblem(null);
    try {
      setTold(await work());
    } catch (error) {
      setTold(null);
      setProblem(error.reason === "version_mismatch"
        ? { message: `The value has changed to version ${error.body.version}. Nothing was written.` } : error);
    }
    again();
  };
  const read = (node) => act(async () => {
    const answer = await site.ask("cache.get", { key: name }, { node });
    return answer.hit ? `${node} read it from ${answer.source === "local" ? "memory" : "the log"}. Its copy is in state ${
      answer.state} now (${STATES[answer.state]}).` : `${node}: there is no such key.`;
  });
  const write = () => act(async () => {
    const answer = await site.ask("cache.put", { key: name, ...writtenOf(draft) });
    setDraft(null);
    return `Written as version ${answer.version}. Every older copy is invalid.`;
  });
  // The value and its metadata can be written back together only if both responses have the same version.
  const isWhole = found && line.answer && version === (found.hit ? found.version : 0);
  // The type comes from the line, because any JSON value can have a field `$type`.
  const isCollection = collection || (line.answer?.type ?? "string") !== "string";
  const remove = async () => {
    await site.ask("cache.delete", { key: name, if_version: found.version });
    setTold("Deleted.");
    again();
  };
  const invalidate = async (tag) => {
    const { invalidated } = await site.ask("cache.invalidate", { tag });
    setTold(`${plural(invalidated, "value")} deleted.`);
    again();
  };
  const readers = site.of("cache").filter(({ stream }) => stream).map(({ id }) => html`
    <button onClick=${() => read(id)}>Read at ${id}</button>`);
  const tools = html`${readers}
    ${site.may("client") && found?.hit ? html`<${AskFirst} name="Delete" isDangerous onYes=${remove}>
      <p>The value of <strong><${Name} of=${name} /></strong> is deleted on all nodes.</p><//>` : null}`;
  return html`<${Details} of=${name} says=${found ? (found.hit ? `version ${found.version}` : "absent") : ""} tools=${tools}
      isWide=${Boolean(collection)} onClose=${() => change({ ...FIRST_PAGE, key: "" })}>
    <${Problem} error=${problem ?? value.problem ?? page.problem} />
    ${told ? html`<p class="done" role="status">${told}</p>` : null}
    ${draft ? html`<${Edit} draft=${draft} setDraft=${setDraft} onWrite=${write} version=${line.answer ? version : draft.version} />` : html`
      ${value.answer?.hit ? html`<${Json} of=${found.val} />` : null}
      ${line.answer?.ok ? html`<${Facts} line=${line.answer} at=${line.at} onInvalidate=${site.may("client") ? invalidate : null} />` : null}
      ${collection ? html`<${Elements} site=${site} asked=${asked} page=${collection} />` : null}
      ${site.may("client") && isWhole && !isCollection && KEEPS_NUMBERS
        ? html`<button onClick=${() => setDraft(draftOf(found, line.answer, line.at))}>Edit</button>` : null}`}
  <//>`;
}

function Facts({ line, at, onInvalidate }) {
  return html`<dl class="facts">
    <dt>Expires in</dt><dd>${line.expires_in_s === null ? "never" : html`<${Countdown} seconds=${line.expires_in_s} at=${at} />`}</dd>
    ${line.evictable === undefined ? null : html`<dt>Cached copy</dt><dd>${line.evictable ? "yes, evictable" : "no"}</dd>`}
    <dt>Tags</dt><dd>${line.tags.length ? line.tags.map((tag) => html`<div key=${tag}>${onInvalidate ? html`
      <${AskFirst} name="Invalidate ${visible(tag)}" isDangerous onYes=${() => onInvalidate(tag)}>
        <p>Every value with the tag <strong><${Name} of=${tag} /></strong> is deleted on all nodes.</p><//>`
      : html`<${Name} of=${tag} />`}</div>`) : "none"}</dd>
  </dl>`;
}

/** Returns the initial form state for editing a value, its tags and its TTL. */
function draftOf(found, line, at) {
  const left = line.expires_in_s ?? null;
  const ttl = left === null ? "" : String(Math.ceil(left));
  return {
    version: found.hit ? found.version : 0,
    text: found.hit ? stringify(found.val, 2) : "",
    tags: (line.tags ?? []).join("\n"),
    ttl,
    /** A conditional write is no copy unless it says so. A node of 0.4.0 rejects the field, and does not report it. */
    evictable: line.evictable || undefined,
    /** The value keeps its original expiry time unless the user changes the TTL. */
    kept: { ttl, endsAt: left === null ? null : at + left * 1000 },
  };
}

function writtenOf({ version, text, tags, ttl, evictable, kept }) {
  const seconds = ttl === kept.ttl && ttl ? Math.max(0.001, (kept.endsAt - performance.now()) / 1000) : Number(ttl);
  return {
    val: parseWritten(text),
    if_version: version,
    tags: tags.split("\n").filter((tag) => tag),
    ttl: ttl === "" ? undefined : seconds,
    evictable,
  };
}

function Edit({ draft, setDraft, onWrite, version }) {
  const type = (field) => (event) => setDraft({ ...draft, [field]: event.target.value });
  const send = (event) => {
    event.preventDefault();
    onWrite();
  };
  return html`<form onSubmit=${send}>
    <label>Value, as JSON <textarea class="mono" rows="6" spellcheck="false" value=${draft.text} onInput=${type("text")}></textarea></label>
    <div class="fields">
      <label>Expires in, seconds <input type="number" min="0.001" step="any" value=${draft.ttl} placeholder="never" onInput=${type("ttl")} />
        <span class="quiet">${draft.ttl ? duration(Number(draft.ttl)) : ""}</span></label>
      <label>Tags, one per line <textarea rows="2" spellcheck="false" value=${draft.tags} onInput=${type("tags")}></textarea></label>
    </div>
    ${version !== draft.version ? html`<p class="problem" role="alert">Another client has changed the value to
      version ${version}. Cancel to see it.</p>` : null}
    <div class="buttons"><button type="button" onClick=${() => setDraft(null)}>Cancel</button>
      <button class="strong">Write if it is still version ${draft.version}</button></div>
  </form>`;
}
