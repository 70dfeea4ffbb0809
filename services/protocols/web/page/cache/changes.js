// The dialogs that edit, delete and invalidate cache values.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { parseField, stringify } from "../connection/json.js";
import { Action } from "../shared/action.js";
import { duration, plural } from "../shared/format.js";
import { Name, visible } from "../shared/names.js";

function changedTo({ version }) {
  return version ? `Another client has changed the value to version ${version}.` : "The key no longer exists.";
}

/** `line` is the response of `/cache/line` with the value. If the key is absent, the dialog creates it. */
export function Edit({ scope, name, line, secondsLeft }) {
  const version = line.ok ? line.version : 0;
  const form = {
    text: line.ok ? stringify(line.val, 2) : "",
    ttl: secondsLeft === null ? "" : String(Math.ceil(secondsLeft)),
    tags: (line.tags ?? []).join("\n"),
  };
  const plan = (typed, bind) => {
    const { value, obstacle } = parseField(typed.text);
    // The node keeps what the request omits, so a field that the user left alone cannot change.
    const edited = {
      ...(typed.text !== form.text && { val: value }),
      ...(typed.ttl !== form.ttl && { ttl: typed.ttl === "" ? null : Number(typed.ttl) }),
      ...(typed.tags !== form.tags && { tags: typed.tags.split("\n").filter(Boolean) }),
    };
    return {
      title: line.ok ? "Edit the value" : "Create the value",
      yes: `Write if it is still ${line.ok ? `version ${version}` : "absent"}`,
      says: html`<p><strong><${Name} of=${name} /></strong>${line.ok ? `, version ${version}. Only the fields that you edit change.` : ""}</p>
        <label>Value, as JSON <textarea class="mono" rows="8" spellcheck="false" ...${bind("text")}></textarea></label>
        <div class="fields">
          <label>Expires in, seconds <input type="number" min="0.001" step="any" placeholder="never" ...${bind("ttl")} />
            <span class="quiet">${typed.ttl ? duration(Number(typed.ttl)) : ""}</span></label>
          <label>Tags, one per line <textarea rows="2" spellcheck="false" ...${bind("tags")}></textarea></label>
        </div>`,
      obstacle,
      requests: [{ operation: line.ok ? "cache.edit" : "cache.put", body: { key: name, if_version: version, ...edited } }],
      refusals: { version_mismatch: (now) => `${changedTo(now)} Nothing was written. Cancel to see it.` },
      run: async (send) => (Object.keys(edited).length
        ? `Written as version ${(await send()).version}. No node serves the old value.` : "Nothing was edited, so nothing was written."),
    };
  };
  return html`<${Action} id="edit-key" name="Edit" scope=${scope} form=${form} plan=${plan} />`;
}

/** A counter can change faster than a user can confirm, so the user may waive the version. */
export function Delete({ scope, name, version }) {
  const plan = ({ isAnyVersion }, bind) => ({
    says: html`<p>${isAnyVersion ? "The value" : `Version ${version}`} of <strong><${Name} of=${name} /></strong> is deleted on all nodes.</p>
      <label class="switch"><input type="checkbox" ...${bind("isAnyVersion")} /> Delete it whatever its value is now</label>`,
    requests: [{ operation: "cache.delete", body: { key: name, ...(!isAnyVersion && { if_version: version }) } }],
    refusals: {
      version_mismatch: (now) => `${changedTo(now)} Nothing was deleted.${now.version ? " Tick the box to delete it anyway." : ""}`,
    },
    run: async (send) => ((await send()).deleted ? "Deleted." : "The key was already gone."),
  });
  return html`<${Action} id="delete-key" name="Delete" isDangerous scope=${scope} form=${{ isAnyVersion: false }} plan=${plan} />`;
}

export function Invalidate({ scope, tag }) {
  const plan = () => ({
    says: html`<p>Every value that has the tag <strong><${Name} of=${tag} /></strong> when you confirm is deleted on all nodes.</p>`,
    requests: [{ operation: "cache.invalidate", body: { tag } }],
    run: async (send) => `${plural((await send()).invalidated, "value")} deleted.`,
  });
  return html`<${Action} id="invalidate-tag" name="Invalidate ${visible(tag)}" isDangerous scope=${scope} plan=${plan} />`;
}
