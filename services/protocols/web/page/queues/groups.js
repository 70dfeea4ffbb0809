// Shows the message groups of a queue: the largest ones, those with an exception, and the one that the list is limited to.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Countdown, Problem, Tag, useAnswer } from "../shared/components.js";
import { count, duration } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { withoutEmpty } from "../shared/route.js";
import { Pager } from "../shared/scope.js";
import { most, mostPerTime } from "./exact.js";
import { GroupActions, ownLimit } from "./group_actions.js";
import { limitOf } from "./limits.js";
import { STATES, toChanged, toQueue } from "./links.js";

const LARGEST_MAX = 10;
const EXCEPTIONS_MAX = 20;
/** The search for the largest groups visits all groups, so it is repeated less often than other requests. */
const AGAIN_MS = 5000;
const LIMITS = { concurrency: "Concurrency", per_second: "Rate", burst: "Burst" };

/** The tab of the groups. `is` is the response of `/queue/stats`. */
export function Groups({ site, scope, is }) {
  return html`
    <h3>Most ready messages</h3>
    <${Largest} site=${site} is=${is} />
    <h3 class="apart">Exceptions and holds</h3>
    <${Exceptions} site=${site} scope=${scope} queue=${is.queue} />`;
}

function Largest({ site, is }) {
  const { queue } = is;
  const { answer, problem } = useAnswer(site, "queue.groups", { queue, limit: LARGEST_MAX }, { every: AGAIN_MS });
  return html`
    <${Problem} error=${problem} />
    ${answer && !answer.groups.length ? html`<p class="quiet">No message group has ready messages.</p>` : null}
    ${answer?.groups.length ? html`<div class="scroll" tabindex="0" role="group" aria-label="Largest groups"><table class="stacked groups">
      <thead><tr><th scope="col">Message group</th>
        ${[...Object.values(STATES), "Oldest"].map((name) => html`<th scope="col" class="number">${name}</th>`)}</tr></thead>
      <tbody>${answer.groups.map((each) => html`<tr key=${each.group}>
        <th scope="row"><a href=${toQueue(queue, { state: "ready", group: each.group })}><${Name} of=${each.group} /></a>
          ${each.settings.paused ? html` <${Tag} kind="paused">paused<//>` : null}
          ${groupLimitOf(is, each) ? html`<div class="quiet">limited by ${groupLimitOf(is, each)}</div>` : null}</th>
        ${Object.entries(STATES).map(([state, name]) => html`<td class="number" data-name=${name}>${count(each[state])}</td>`)}
        <td class="number" data-name="Oldest">${duration(each.oldest_age_s)}</td>
      </tr>`)}</tbody>
    </table></div>` : null}
    <p class="note">Open a group to see its messages, pause it or give it an exception. For any other group, type its
      name on the tab "Ready".</p>`;
}

/** A paused group has its own tag. */
function groupLimitOf(is, { limited_by: limit }) {
  return limit === "group_paused" ? null : limitOf(is, limit);
}

function Exceptions({ site, scope, queue }) {
  const { answer, problem, at } = useAnswer(site, "queue.exceptions", withoutEmpty({ queue, after: scope.after, limit: EXCEPTIONS_MAX }));
  return html`
    <${Problem} error=${problem} />
    ${answer && !answer.exceptions.length ? html`<p class="quiet">${scope.after || answer.next ? "This page has no exceptions."
      : "No message group has an exception or a hold."}</p>` : null}
    ${answer?.exceptions.length ? html`<div class="scroll" tabindex="0" role="group" aria-label="Exceptions"><table class="stacked groups">
      <thead><tr><th scope="col">Message group</th>
        ${[...Object.values(LIMITS), "Hold ends in"].map((name) => html`<th scope="col" class="number">${name}</th>`)}
        ${site.may("client") ? html`<td></td>` : null}</tr></thead>
      <tbody>${answer.exceptions.map((own) => html`<tr key=${own.group}>
        <th scope="row"><a href=${toQueue(queue, { state: "ready", group: own.group })}><${Name} of=${own.group} /></a>
          ${own.paused ? html` <${Tag} kind="paused">paused<//>` : null}</th>
        ${Object.entries(LIMITS).map(([name, label]) => html`<td class="number" data-name=${label}>${ownLimit(own, name)}</td>`)}
        <td class="number" data-name="Hold ends in">${own.held_for_s ? html`<${Countdown} seconds=${own.held_for_s} at=${at} />` : "no hold"}</td>
        ${site.may("client") ? html`<td class="action wide"><${GroupActions} scope=${scope} queue=${queue} own=${own} /></td>` : null}
      </tr>`)}</tbody>
    </table></div>` : null}
    <${Pager} scope=${scope} next=${answer?.next} label="Pages of the exceptions" />`;
}

/** Describes the group that the list is limited to. `counts` is the response of `/queue/stats` for that group. */
export function ChosenGroup({ site, scope, is, counts }) {
  const { queue, group, settings, held_for_s: held } = counts;
  const mayChange = is.exists && site.may("client");
  const { answer, problem } = useAnswer(site, mayChange ? "queue.exceptions" : null, { queue, group }, { every: 1000 });
  const own = answer?.exceptions[0];
  return html`<div class="title narrowed" role="group" aria-label="Chosen message group">
      <p>Only the message group <strong><${Name} of=${group} /></strong>${settings.paused ? html` <${Tag} kind="paused">paused<//>` : null}${
        groupLimitOf(is, counts) ? `, limited by ${groupLimitOf(is, counts)}` : ""}${held ? `, held for another ${duration(held)}` : ""}${
        `. Concurrency: ${most(settings.concurrency)}. Rate: ${mostPerTime(settings.per_second)}. `}
        <a href=${toChanged({ group: "" })}>Show all groups</a></p>
      ${own ? html`<${GroupActions} scope=${scope} queue=${queue} own=${own} />` : null}
    </div>
    <${Problem} error=${problem} />`;
}
