// The queues view: the statistics of each queue and the messages of one queue. Viewing never delivers a message.

import { html, useRef } from "../../vendor/htm-preact/standalone.module.js";
import { Problem, Tag, useAnswer } from "../shared/components.js";
import { Filter, SortBy } from "../shared/filter_and_sort.js";
import { count, duration, plural, rate } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { to, withoutEmpty } from "../shared/route.js";
import { Pager, useScope } from "../shared/scope.js";
import { QueueDetails } from "./details.js";
import { Full, LongestSnoozed, limitOf } from "./limits.js";
import { toQueue } from "./links.js";
import { Schedules } from "./schedules.js";

const ROWS_MAX = 50;
/** The sortable columns. On a phone, only the first columns are visible without scrolling. */
const COLUMNS = {
  name: "Queue", dead: "Dead letters", ready: "Ready", oldest: "Oldest", in_flight: "In flight", delayed: "Delayed",
  running: "Longest job",
};

/** Maps the sort order to the message state that opens first. The default is the first state with messages. */
const OPENED = { dead: "dead", in_flight: "in_flight", delayed: "delayed", running: "in_flight" };

export function Queues({ site, asked }) {
  const isSchedules = asked.show === "schedules";
  return html`
    <div class="title">
      <h1>Queues</h1>
      <nav class="tabs" aria-label="Queue views">
        <a href=${to("queues", { ...asked, show: "" })} aria-current=${isSchedules ? null : "page"}>Messages</a>
        <a href=${to("queues", { show: "schedules" })} aria-current=${isSchedules ? "page" : null}>Schedules</a>
      </nav>
    </div>
    ${isSchedules ? html`<${Schedules} site=${site} asked=${asked} />` : html`
      <${List} site=${site} asked=${asked} />
      ${asked.queue ? html`<${QueueDetails} key=${asked.queue} site=${site} asked=${asked} />` : null}`}`;
}

function List({ site, asked }) {
  const { contains } = asked;
  const sort = asked.sort === "dead" ? "dead_letters" : asked.sort;
  const scope = useScope({ contains, sort });
  const body = withoutEmpty({ contains, sort, after: scope.after, limit: ROWS_MAX, totals: true });
  const { answer, isOld, problem, at } = useAnswer(site, "queue.list", body, { isKept: true });
  const measured = useRates(answer?.queues, at);
  const rates = problem ? {} : measured;
  return html`<section class="card" aria-label="All queues">
    <div class="title">
      <${Filter} asked=${asked} />
      ${answer ? html`<${Totals} of=${answer.totals} asked=${asked} />` : null}
    </div>
    <${Problem} error=${problem} />
    ${answer && !isOld && !answer.queues.length ? html`<p class="quiet">${scope.after ? "This page has no queues."
      : contains ? "There is no queue with a matching name." : "There is no queue yet. The first message creates one."}</p>` : null}
    ${answer?.queues.length ? html`<div class="scroll" tabindex="0" role="group" aria-label="All queues"><table class="queues stacked">
      <thead><tr>
        ${Object.entries(COLUMNS).map(([by, name]) => html`<${SortBy} by=${by} asked=${asked}>${name}<//>`)}
        <th scope="col" class="number">In</th>
        <th scope="col" class="number">Done</th>
      </tr></thead>
      <tbody>${answer.queues.map((each) => html`<tr key=${each.queue} class=${each.queue === asked.queue ? "chosen" : null}>
        <th scope="row"><a href=${toQueue(each.queue, { state: OPENED[asked.sort] })}><${Name} of=${each.queue} /></a>
          ${each.settings.paused ? html` <${Tag} kind="paused">paused<//>` : null}<${Full} is=${each} />
          ${limitOf(each) ? html`<div class="quiet">limited by ${limitOf(each)}</div>` : null}
          ${each.longest_snoozed_id ? html`<div class="quiet"><${LongestSnoozed} is=${each} /></div>` : null}</th>
        <td class="number" data-name="Dead letters"><${DeadLetters} of=${each} /></td>
        <td class="number" data-name="Ready">${count(each.ready)}</td>
        <td class="number" data-name="Oldest">${duration(each.oldest_age_s)}</td>
        <td class="number" data-name="In flight">${count(each.in_flight)}</td>
        <td class="number" data-name="Delayed">${count(each.delayed)}</td>
        <td class="number" data-name="Longest job">${duration(each.oldest_running_s)}</td>
        <td class="number" data-name="In">${rate(rates[each.queue]?.enqueued)}</td>
        <td class="number" data-name="Done">${rate(rates[each.queue]?.acknowledged)}</td>
      </tr>`)}</tbody>
    </table></div>` : null}
    <${Pager} scope=${scope} next=${answer?.next} isOld=${isOld} />
  </section>`;
}

/** Shows the number of dead letters. Each part links to the queue that stores it. */
function DeadLetters({ of: { queue, dead, dead_elsewhere: moved, settings } }) {
  const here = html`<a href=${toQueue(queue, { state: "dead" })}>${count(dead)}</a>`;
  if (!moved) return dead ? here : 0;
  const there = toQueue(settings.dead_letter_queue, { state: "ready", source: queue });
  return html`${dead ? html`${here} + ` : null}<a href=${there}>${count(moved)} elsewhere</a>`;
}

function Totals({ of, asked }) {
  const number = of.dead + (of.dead_elsewhere ?? 0);
  const dead = plural(number, "dead letter");
  return html`<p>${plural(of.queues, "queue")}: ${count(of.ready)} ready, ${count(of.in_flight)} in flight, ${
    count(of.delayed)} delayed, ${number ? html`<a href=${to("queues", { ...asked, sort: "dead" })}>${dead}</a>` : dead}</p>`;
}

/** Returns the messages per second of each queue, computed from the counters of the last two responses. */
function useRates(queues, at) {
  const kept = useRef({ at: 0, totals: {}, rates: {} });
  const before = kept.current;
  if (queues && at !== before.at) {
    const seconds = (at - before.at) / 1000;
    const totals = {};
    const rates = {};
    for (const { queue, enqueued_total: enqueued, acknowledged_total: acknowledged } of queues) {
      const earlier = before.totals[queue];
      totals[queue] = { enqueued, acknowledged };
      if (earlier && enqueued >= earlier.enqueued) {
        rates[queue] = {
          enqueued: (enqueued - earlier.enqueued) / seconds,
          acknowledged: (acknowledged - earlier.acknowledged) / seconds,
        };
      }
    }
    kept.current = { at, totals, rates };
  }
  return kept.current.rates;
}
