// The only way in which the page changes something: a button, and a dialog that sends exactly what it describes.
//
// A click takes the button's `plan` function as it is at that moment. The dialog belongs to the page and not to the
// button, so no later poll, removed row or new URL can reach it.

import {
  createContext, html, useContext, useLayoutEffect, useMemo, useRef, useState,
} from "../../vendor/htm-preact/standalone.module.js";
import { parseWritten, stringify } from "../connection/json.js";
import { takeChangePermit } from "../connection/reads.js";
import { randomKey } from "../connection/site.js";
import { Refused } from "../connection/stream.js";
import { isTemporary } from "./error_messages.js";
import { Status } from "./scope.js";

const permit = takeChangePermit();
const Host = createContext();

/**
 * A button that changes something. `id` is a literal name that no other place in the source uses. The outcome appears
 * in the status line of `scope`. With `isDirect`, there is no dialog; this is for requests that harm no existing data.
 * `form` has the initial values of the dialog's fields. With `submits`, Enter in the surrounding form presses the button.
 *
 * `plan(typed, bind)` is called when the dialog opens, and again only when the user edits a field. `typed` has the
 * fields' values, and `bind(name)` returns the attributes of a field. The result has these properties:
 *
 *   says          the description, with the fields
 *   requests      all that may be sent, as `{operation, body, node, group, wait}`, with preconditions in the bodies
 *   run           gets one function per request, which sends it once and returns the response. That function rejects
 *                 if the response is not `ok`. `run` returns the status text, or `{text, isUnknown}`, or nothing.
 *   title, yes    the heading and the confirming button; by default from `name`
 *   refusals      plain words for each expected `reason`, or a function of the response that returns them
 *   obstacle      says why the typed values cannot be sent
 *   progress      is shown while `run` runs
 *   closesAtOnce  closes the dialog before `run` ends, so that the user can watch the effect
 */
export function Action({ id, name, scope, plan, form = {}, isDirect, isDangerous, submits, disabled, hint }) {
  const { site, open } = useContext(Host);
  const click = async (event) => {
    if (isRepeated(event) || scope.status.running === name) return;
    if (!isDirect) return open({ id, name, scope, plan, form });
    const tell = scope.begin(name);
    tell(await perform(site, freeze(site, plan(form))));
  };
  return html`<button type=${submits ? "submit" : "button"} data-action=${id} aria-haspopup=${isDirect ? null : "dialog"} title=${hint}
    class=${isDangerous ? "danger" : submits ? "strong" : null} disabled=${disabled || scope.status.running === name}
    onClick=${click}>${name}</button>`;
}

/** Holds the open dialog of all actions in `children`. It is outside them, because a phone hides parts of a view. */
export function Dialogs({ site, children }) {
  const [opened, setOpened] = useState(null);
  const host = useMemo(() => ({ site, open: (action) => setOpened({ ...action, site, key: randomKey() }) }), [site]);
  const close = () => setOpened((now) => (now === opened ? null : now));
  return html`<${Host.Provider} value=${host}>${children}<//>
    ${opened?.site === site ? html`<${Dialog} ...${opened} onClose=${close} />` : null}`;
}

function Dialog({ site, id, name, scope, plan, form, onClose }) {
  const dialog = useRef();
  const [typed, setTyped] = useState(form);
  const frozen = useMemo(() => freeze(site, plan(typed, (field) => binding(typed, setTyped, field))), [typed]);
  /** The last attempt as `{frozen, outcome}`. It has no outcome while it runs. */
  const [attempt, setAttempt] = useState(null);
  // State changes only at the next render, and a second submit can come earlier.
  const isSending = useRef(false);
  useLayoutEffect(() => dialog.current.showModal(), []);
  const outcome = attempt?.frozen === frozen ? attempt.outcome : null;
  const isBusy = Boolean(attempt) && !attempt.outcome;
  const isSpent = Boolean(outcome) && !(outcome.problem && isTemporary(outcome.problem));
  const submit = async (event) => {
    event.preventDefault();
    if (isSending.current || isSpent) return;
    if (frozen.obstacle) return setAttempt({ frozen, outcome: { problem: new Error(frozen.obstacle) } });
    isSending.current = true;
    setAttempt({ frozen });
    const tell = scope.begin(frozen.closesAtOnce ? name : null);
    if (frozen.closesAtOnce) dialog.current.close();
    const result = await perform(site, frozen);
    // If the list is gone, only the dialog can still show the outcome.
    if (dialog.current?.open && (result.problem || (result.text && scope.isOver))) {
      tell({});
      setAttempt({ frozen, outcome: result });
      isSending.current = false;
    } else {
      tell(result);
      dialog.current?.close();
    }
  };
  const isDone = Boolean(outcome?.text);
  return html`<dialog ref=${dialog} data-action=${id} onClose=${onClose} aria-labelledby="question" aria-busy=${isBusy}>
    <form onSubmit=${submit}>
      <h2 id="question">${frozen.title ?? `${name}?`}</h2>
      <fieldset class="described" disabled=${isBusy || isDone}>${frozen.says}</fieldset>
      ${isBusy ? frozen.progress : null}
      ${outcome ? html`<${Status} scope=${{ status: outcome }} />` : null}
      <div class="buttons">
        <button type="button" onClick=${(event) => isRepeated(event) || dialog.current.close()}>${
          isBusy || isDone ? "Close" : "Cancel"}</button>
        <button type="submit" class="strong" disabled=${isBusy || isSpent}
          onClick=${(event) => isRepeated(event) && event.preventDefault()}>${frozen.yes ?? name}</button>
      </div>
    </form>
  </dialog>`;
}

/** True for the second click of a double click. It can hit a button that only the first click has put there. */
function isRepeated(event) {
  return event.detail > 1;
}

function binding(typed, setTyped, field) {
  const property = typeof typed[field] === "boolean" ? "checked" : "value";
  return { [property]: typed[field], onInput: ({ target }) => setTyped((before) => ({ ...before, [field]: target[property] })) };
}

/** Replaces the requests of a plan with functions that send a copy of them. */
function freeze(site, { requests = [], ...plan }) {
  return { ...plan, sends: requests.map((request) => sender(site, request)) };
}

/** After a temporary error, the user may try again. The idempotency key stays, so the request takes effect once. */
function sender(site, { operation, body = {}, node, group, wait }) {
  const copy = parseWritten(stringify(body));
  const options = { node, group, wait, key: randomKey(), permit };
  let sent = null;
  let mayHaveRun = false;
  const send = async () => {
    const answer = await site.ask(operation, copy, options).catch((error) => {
      error.mayHaveRun = mayHaveRun ||= error.mayHaveRun;
      if (isTemporary(error)) sent = null;
      throw error;
    });
    if (answer?.ok === false) throw new Refused(200, answer);
    return answer;
  };
  return () => (sent ??= send());
}

/** Runs a frozen plan, and returns its outcome for a status line. */
async function perform(site, { run, sends, refusals = {} }) {
  try {
    const said = await run(...sends);
    return typeof said === "string" ? { text: said } : (said ?? {});
  } catch (problem) {
    const words = refusals[problem.reason];
    return { problem: words ? new Error(typeof words === "function" ? words(problem.body) : words) : problem };
  } finally {
    site.refresh();
  }
}
