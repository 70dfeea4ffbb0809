// Displays user-chosen names so that similar names look different and do not affect the surrounding text.

import { html } from "../../vendor/htm-preact/standalone.module.js";

/** Matches invisible characters: control characters, unusual spaces, and leading, trailing or repeated spaces. */
const UNSEEN = /(?! )[\p{C}\p{Z}]|^ | $|(?<= ) /gu;

/** Matches the cache key of a binary Redis key or a key of another database: the database, and the percent-encoded key. */
const ESCAPED = /^\x10(\d+):(.*)$/;

/** Returns the start of the cache keys whose Redis key is in database `db` (1 to 15) and begins with `prefix`. */
export function escapedPrefix(db, prefix) {
  return `\x10${db}:${prefix.replace(/[^ -$&-~\p{Cs}]/gu, encodeURIComponent)}`;
}

/** Decodes percent-encoded characters outside ASCII, unless they are invisible or not valid UTF-8. */
function decoded(bytes) {
  try {
    const text = decodeURIComponent(bytes);
    return visible(text) === text ? text : bytes;
  } catch {
    return bytes;
  }
}

/** Returns the name as plain text. Invisible characters become JSON escapes, as in the output of `mufakat`. */
export function visible(name) {
  return name.replace(UNSEEN, (unseen) => unseen.split("").map((unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`).join(""));
}

/** Shows a name. `<bdi>` prevents a right-to-left name from reordering the surrounding text. */
export function Name({ of }) {
  const [, db, key] = ESCAPED.exec(of) ?? [];
  const name = html`<bdi class="name">${visible(db ? key.replace(/(%[89A-F].)+/g, decoded) : of)}</bdi>`;
  return db ? html`<span class="tag database">db ${db}</span>${name}` : name;
}
