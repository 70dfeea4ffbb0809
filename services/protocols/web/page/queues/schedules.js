// Lists the schedules, which enqueue messages repeatedly.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { AskFirst, Pager, Problem, Tag, useAnswer } from "../shared/components.js";
import { count, duration } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { change, to, withoutEmpty } from "../shared/route.js";

const ROWS_MAX = 50;
/** Labels for a last due time that enqueued no message. */
const OUTCOMES = {
  missed: "missed: cluster was down", refused: "refused: the queue is full", skipped: "skipped: previous run unfinished",
};

export function Schedules({ site, asked }) {
  const isFailing = Boolean(asked.failing);
  const body = withoutEmpty({ after: asked.after, limit: ROWS_MAX, failing: isFailing });
  const { answer, problem, again } = useAnswer(site, "queue.schedules", body);
  const end = async (name) => {
    await site.ask("queue.unschedule", { name });
    again();
  };
  return html`<section class="card" aria-label="Schedules">
    <div class="title"><label class="switch"><input type="checkbox" checked=${isFailing}
      onChange=${() => change({ failing: isFailing ? "" : "only", after: "" })} /> Only if the last run sent nothing</label></div>
    <${Problem} error=${problem} />
    ${answer && !answer.schedules.length ? html`<p class="quiet">${answer.next ? "No matches yet. Try the next page."
      : isFailing ? "No schedule matches."
      : html`There are no schedules. Use <code>mufakat queue schedule</code> to create one.`}</p>` : null}
    ${answer?.schedules.length ? html`<div class="scroll" tabindex="0" role="group" aria-label="Schedules"><table class="stacked">
      <thead><tr><th scope="col">Schedule</th><th scope="col">Queue</th><th scope="col">When</th><th scope="col">Next</th>
        <th scope="col">Last</th><th scope="col" class="number">Messages</th><th scope="col" class="number">Skipped</th>
        ${site.may("client") ? html`<td></td>` : null}</tr></thead>
      <tbody>${answer.schedules.map((each) => html`<tr key=${each.name}>
        <th scope="row"><${Name} of=${each.name} /></th>
        <td data-name="Queue"><a href=${to("queues", { queue: each.queue })}><${Name} of=${each.queue} /></a></td>
        <td data-name="When">${each.cron ? html`<code>${each.cron}</code> <span class="quiet">${each.zone}</span>` : `every ${duration(each.every)}`}</td>
        <td data-name="Next"><${Moment} at=${each.next_due} /></td>
        <td data-name="Last"><${Moment} at=${each.last_due} />
          ${OUTCOMES[each.last_outcome] ? html` <${Tag} kind="paused">${OUTCOMES[each.last_outcome]}<//>` : null}</td>
        <td class="number" data-name="Messages">${count(each.fired_total)}</td>
        <td class="number" data-name="Skipped">${count(each.skipped_total)}</td>
        ${site.may("client") ? html`<td><${AskFirst} name="Delete" yes="Delete schedule" onYes=${() => end(each.name)}>
          <p><strong><${Name} of=${each.name} /></strong> stops sending messages. Existing messages stay.</p><//></td>` : null}
      </tr>`)}</tbody>
    </table></div>` : null}
    <${Pager} after=${asked.after} next=${answer?.next} onGo=${(after) => change({ after })} />
  </section>`;
}

/** Shows a time such as `2026-12-28T08:00:00+01:00` in its own time zone. */
function Moment({ at }) {
  return at ? html`<time datetime=${at}>${at.slice(0, 16).replace("T", " ")}</time>` : "–";
}
