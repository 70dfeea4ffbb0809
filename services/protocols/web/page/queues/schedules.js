// Lists the schedules, which enqueue messages repeatedly.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Action } from "../shared/action.js";
import { Problem, Tag, useAnswer } from "../shared/components.js";
import { count, zonedTime } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { change, to, withoutEmpty } from "../shared/route.js";
import { Pager, Status, useScope } from "../shared/scope.js";
import { exactDuration } from "./exact.js";
import { Subject } from "./plans.js";

const ROWS_MAX = 50;
/** Labels for a last due time that enqueued no message. */
const OUTCOMES = {
  missed: "missed: over a minute late", refused: "refused: no space, will retry", skipped: "skipped: previous run unfinished",
};

export function Schedules({ site, asked }) {
  const isFailing = Boolean(asked.failing);
  const scope = useScope({ isFailing });
  const { answer, problem } = useAnswer(site, "queue.schedules", withoutEmpty({ after: scope.after, limit: ROWS_MAX, failing: isFailing }));
  return html`<section class="card" aria-label="Schedules">
    <div class="title"><label class="switch"><input type="checkbox" checked=${isFailing}
      onChange=${() => change({ failing: isFailing ? "" : "only" })} /> Only if the last run sent nothing</label></div>
    <${Problem} error=${problem} />
    <${Status} scope=${scope} />
    ${answer && !answer.schedules.length ? html`<p class="quiet">${answer.next ? "No matches yet. Try the next page."
      : scope.after ? "This page has no schedules."
      : isFailing ? "No schedule matches."
      : html`There are no schedules. Use <code>mufakat queue schedule</code> to create one.`}</p>` : null}
    ${answer?.schedules.length ? html`<div class="scroll" tabindex="0" role="group" aria-label="Schedules"><table class="stacked">
      <thead><tr><th scope="col">Schedule</th><th scope="col">Queue</th><th scope="col">When</th><th scope="col">Next</th>
        <th scope="col">Last</th><th scope="col" class="number">Sent</th><th scope="col" class="number">Skipped</th>
        ${site.may("client") ? html`<td></td>` : null}</tr></thead>
      <tbody>${answer.schedules.map((each) => html`<tr key=${each.name}>
        <th scope="row"><${Name} of=${each.name} /></th>
        <td data-name="Queue"><a href=${to("queues", { queue: each.queue })}><${Name} of=${each.queue} /></a></td>
        <td data-name="When"><${Timing} of=${each} /></td>
        <td data-name="Next">${each.paused ? html`<${Tag} kind="paused">paused<//>` : html`<${Moment} at=${each.next_due} />`}</td>
        <td data-name="Last"><${Moment} at=${each.last_due} />
          ${OUTCOMES[each.last_outcome] ? html` <${Tag} kind="paused">${OUTCOMES[each.last_outcome]}<//>` : null}</td>
        <td class="number" data-name="Sent">${count(each.fired_total)}</td>
        <td class="number" data-name="Skipped">${count(each.skipped_total)}</td>
        ${site.may("client") ? html`<td><${Action} id="delete-schedule" name="Delete" scope=${scope} plan=${() => deletePlan(each)} /></td>` : null}
      </tr>`)}</tbody>
    </table></div>` : null}
    <${Pager} scope=${scope} next=${answer?.next} />
  </section>`;
}

function deletePlan(schedule) {
  const { name, queue, version, declared } = schedule;
  return {
    title: "Delete schedule?",
    yes: "Delete schedule",
    says: html`<p><strong><${Name} of=${name} /></strong> (<${Timing} of=${schedule} />) stops sending messages to <${Subject}
      queue=${queue} />. Existing messages stay.</p>
      ${declared ? html`<p>Workers declare this schedule. If they still do, it returns within minutes, and is not paused.
        To stop it, use <code>mufakat queue pause-schedule</code>.</p>` : null}`,
    requests: [{ operation: "queue.unschedule", body: { name, if_version: version } }],
    refusals: { changed: "The schedule was replaced since this dialog opened. Nothing was deleted." },
    run: async (send) => ((await send()).deleted ? "The schedule is deleted." : "The schedule was already deleted."),
  };
}

function Timing({ of: { cron, zone, every } }) {
  return cron ? html`<code>${cron}</code> <span class="quiet">${zone}</span>` : `every ${exactDuration(every)}`;
}

/** Shows a time such as `2026-12-28T08:00:00+01:00` in its own time zone. */
function Moment({ at }) {
  return at ? html`<time datetime=${at}>${zonedTime(at)}</time>` : "–";
}
