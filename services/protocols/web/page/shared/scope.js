// The scope of a list owns its cursor, its selection and its status line. All three end when the list's query changes.

import { html, useLayoutEffect, useMemo, useState } from "../../vendor/htm-preact/standalone.module.js";
import { Problem, Said } from "./components.js";

class Scope {
  #render;
  /** The cursors of the pages after the first one, up to the current page. */
  #cursors = [];
  #ticked = new Set();
  /** The status line: `{text, isUnknown}`, `{problem}`, or `{running}` with the name of an action. */
  status = {};
  /** True once the query has changed, or the list has left the page. */
  isOver = false;

  constructor(render) {
    this.#render = render;
  }

  /** The cursor of the current page. Undefined on the first page. */
  get after() {
    return this.#cursors.at(-1);
  }

  get pageNumber() {
    return this.#cursors.length + 1;
  }

  forward(cursor) {
    this.#turn([...this.#cursors, cursor]);
  }

  back() {
    this.#turn(this.#cursors.slice(0, -1));
  }

  rewind() {
    this.#turn([]);
  }

  /** Returns the ticked ones among the ids of the visible rows. A row that has left the list is never returned. */
  chosen(visibleIds) {
    return visibleIds.filter((id) => this.#ticked.has(id));
  }

  choose(ids, isChosen) {
    ids.forEach((id) => (isChosen ? this.#ticked.add(id) : this.#ticked.delete(id)));
    this.#render();
  }

  /** Starts an action, and returns a function that shows its outcome. A later action takes over the status line. */
  begin(running) {
    const begun = { running };
    this.status = begun;
    this.#render();
    return (outcome) => {
      if (this.status !== begun || this.isOver) return;
      this.status = outcome;
      if (outcome.text) this.#ticked.clear();
      this.#render();
    };
  }

  #turn(cursors) {
    this.#cursors = cursors;
    this.#ticked.clear();
    if (!("running" in this.status)) this.status = {};
    this.#render();
  }
}

/** `query` is any JSON value with all that selects and orders the rows, except the cursor. */
export function useScope(query = null) {
  const [, setCount] = useState(0);
  const scope = useMemo(() => new Scope(() => setCount((count) => count + 1)), [JSON.stringify(query)]);
  useLayoutEffect(() => () => {
    scope.isOver = true;
  }, [scope]);
  return scope;
}

/** Shows the outcome of the last action of a scope. */
export function Status({ scope: { status: { running, text, isUnknown, problem } } }) {
  if (running) return html`<p class="quiet" role="status">Waiting for the answer…</p>`;
  if (text) return html`<p class=${isUnknown ? "caution" : "done"} role="status"><${Said} text=${text} /></p>`;
  return html`<${Problem} error=${problem} />`;
}

/** `next` is the cursor of the next page. `isOld` is true while it still belongs to an earlier request. */
export function Pager({ scope, next, isOld, label = "Pages" }) {
  if (!scope.after && !next) return null;
  return html`<nav class="pager" aria-label=${label}>
    ${scope.after ? html`<button onClick=${() => scope.rewind()}>First page</button>` : null}
    ${scope.pageNumber > 2 ? html`<button onClick=${() => scope.back()}>Previous page</button>` : null}
    ${next ? html`<button onClick=${() => isOld || next === scope.after || scope.forward(next)}>Next page</button>` : null}
  </nav>`;
}
