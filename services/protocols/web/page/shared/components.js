// Small components and hooks that several views use.

import { html, useEffect, useRef, useState } from "../../vendor/htm-preact/standalone.module.js";
import { TITLES } from "../connection/site.js";
import { explain, isOutage } from "./error_messages.js";
import { duration, timeOfDay } from "./format.js";
import { visible } from "./names.js";
import { to } from "./route.js";

/** A polled response counts as old if the next one is this late. */
const LATE_MS = 4000;

/** Renders the component again whenever the site changes. */
export function useSite(site) {
  const [, setCount] = useState(0);
  useEffect(() => site.subscribe(() => setCount((count) => count + 1)), [site]);
}

/**
 * Polls an operation every `every` milliseconds, and returns `{answer, problem, again}`. The last response is kept
 * until a new one arrives. With `isKept`, it is also kept when the request changes, so the focused element stays;
 * `isOld` is then true. If `operation` is null, no request is sent. The page shows a notice while the response
 * is outdated. With `isOptional`, the response is dropped instead when a request fails.
 */
export function useAnswer(site, operation, body, { every = 2000, node, group, isKept, isOptional } = {}) {
  const [found, setFound] = useState({ answer: null, problem: null });
  const asked = JSON.stringify([operation, body, node]);
  const [round, setRound] = useState(0);
  useEffect(() => {
    let timer;
    let isOver = !operation;
    let isFirst = true;
    const ask = async () => {
      // Always send the first request, so that a frozen page still responds to the user.
      if (isFirst || !(document.hidden || site.isFrozen)) {
        isFirst = false;
        try {
          const answer = await site.ask(operation, body, { node, group });
          if (!isOver) setFound({ answer, problem: null, asked, at: performance.now(), answeredAt: Date.now() });
        } catch (problem) {
          problem.isPolled = every > 0;
          if (!isOver) setFound((before) => ({ ...(before.asked === asked && !isOptional ? before : { answer: null }), problem, asked }));
        }
      }
      if (!isOver && every) timer = setTimeout(ask, every);
    };
    if (!isOver) ask();
    return () => {
      isOver = true;
      clearTimeout(timer);
    };
  }, [site, asked, round, site.round, site.isFrozen]);
  const isOurs = found.asked === asked;
  useEffect(() => {
    if (!isOurs || !found.answer || isOptional || !(every || found.problem)) return undefined;
    const poll = { answeredAt: found.answeredAt, dueAt: found.problem ? 0 : found.answeredAt + every + LATE_MS };
    site.polls.add(poll);
    return () => site.polls.delete(poll);
  }, [site, found, isOurs]);
  return {
    answer: isOurs || isKept ? found.answer : null,
    problem: isOurs ? found.problem : null,
    isOld: !isOurs,
    at: found.at,
    again: () => setRound((before) => before + 1),
  };
}

/**
 * Polls an operation at each connected node of `nodes`. Returns `{answers, problems}`, each by node id. A node
 * is in neither until it has responded. The last response of a node that fails is dropped.
 */
export function useAnswers(site, nodes, operation, body, every = 5000) {
  const [found, setFound] = useState({});
  const asked = JSON.stringify([operation, body]);
  const ids = nodes.filter(({ stream }) => stream).map(({ id }) => id);
  useEffect(() => {
    let isOver = false;
    const ask = () => ids.forEach(async (node) => {
      const result = await site.ask(operation, body, { node }).then(
        (answer) => ({ answer }), (problem) => ({ problem: Object.assign(problem, { isPolled: true }) }));
      if (!isOver) setFound((before) => ({ ...before, [node]: { ...result, asked } }));
    });
    ask();
    const timer = setInterval(() => document.hidden || site.isFrozen || ask(), every);
    return () => {
      isOver = true;
      clearInterval(timer);
    };
  }, [site, asked, ids.join(), site.round]);
  const all = (field) => Object.fromEntries(
    ids.filter((id) => found[id]?.asked === asked && found[id][field]).map((id) => [id, found[id][field]]));
  return { answers: all("answer"), problems: all("problem") };
}

/** Names the nodes whose rows are missing in a table of `useAnswers`, once for each cause. */
export function Missing({ what, nodes, problems }) {
  const causeOf = ({ id, isGone }) => (isGone ? "The page is not connected." : problems[id] ? explain(problems[id]) : "");
  return Object.entries(Object.groupBy(nodes, causeOf)).filter(([cause]) => cause).map(([cause, those]) => html`
    <${Problem} key=${cause} error=${new Error(`The ${what} of ${those.map(({ id }) => id).join(", ")} are not shown. ${cause}`)} />`);
}

export function Problem({ error }) {
  if (!error) return null;
  const link = error.isPolled && isOutage(error) ? html` <a href=${to("cluster")}>See which nodes are down</a>` : null;
  return html`<p class="problem" role="alert"><${Said} text=${visible(explain(error))} />${link}</p>`;
}

/** Names the groups of which no node responds. Without this, a view that lists groups would only omit them. */
export function Unreached({ site }) {
  return site.unreached.map((group) => html`<p class="problem" role="alert" key=${group}>
    ${TITLES[group]}: none of the known nodes responds. If they were all replaced, restart ${
      site.greeting.node} with the current <code>MUFAKAT_SITE_NODES</code>.</p>`);
}

/** Says how old the values of an unreachable node are. Give these values the class `old`. */
export function LastSeen({ node }) {
  return node.isGone && node.status ? html`<div class="last-seen">last seen ${timeOfDay(node.statusAt)}</div>` : null;
}

/** Shows a text and renders its `backticked` parts as code. */
export function Said({ text }) {
  return (text ?? "").split("`").map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));
}

/** A coloured label. The colour only repeats the meaning of the text. */
export function Tag({ kind, children }) {
  return html`<span class="tag ${kind}">${children}</span>`;
}

/** Explains the colours of a timeline. `meanings` maps the class of each colour to its meaning. */
export function Legend({ label, meanings }) {
  return html`<ul class="key" aria-label=${label}>${Object.entries(meanings).map(([kind, meaning]) => html`
    <li><span class="swatch ${kind}"></span> ${meaning}</li>`)}</ul>`;
}

/** A text field that calls `onChange` when the user pauses typing. */
export function Search({ label, value, onChange, placeholder }) {
  const [text, setText] = useState(value ?? "");
  const told = useRef(text);
  // Ignore a `value` that only echoes our own `onChange`, because it would overwrite newer input.
  useEffect(() => {
    if ((value ?? "") !== told.current) setText(value ?? "");
    told.current = value ?? "";
  }, [value]);
  useEffect(() => {
    if (text === told.current) return undefined;
    const timer = setTimeout(() => {
      told.current = text;
      onChange(text);
    }, 300);
    return () => clearTimeout(timer);
  }, [text]);
  return html`<label class="search">
    <span>${label}</span>
    <input type="search" value=${text} placeholder=${placeholder} spellcheck="false" autocomplete="off"
      onInput=${(event) => setText(event.target.value)} />
  </label>`;
}

/** Shows a time that counts down between two responses. */
export function Countdown({ seconds, at }) {
  const [, setNow] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => setNow((count) => count + 1), 250);
    return () => clearInterval(timer);
  }, []);
  if (seconds === null || seconds === undefined) return html`<span class="quiet">until released</span>`;
  const left = Math.max(0, seconds - (performance.now() - at) / 1000);
  return html`<span class="number">${left < 1 ? `${left.toFixed(1)} s` : duration(left)}</span>`;
}
