// Plans a redrive, purge or delete, waits for its end, and shows its progress.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { useAnswer } from "../shared/components.js";
import { count } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { REFUSED_MARK } from "./plans.js";

const POLL_MS = 300;
/** Timeout of a purge, which waits for earlier redrives. */
const BLOCKING_SECONDS_MAX = 600;
const VERBS = { purge: "Purging", delete: "Deleting", redrive: "Sending back", change_delay: "Changing delays" };

/**
 * Returns the parts of a plan that runs a sweep. `report` gets the response that the operation has at its end, and
 * returns the status text.
 */
export function sweepPlan(site, operation, body, report) {
  const wait = operation === "queue.purge" ? BLOCKING_SECONDS_MAX : 0;
  return {
    requests: [{ operation, body: { ...body, background: true }, wait }],
    refusals: { changed: REFUSED_MARK },
    progress: html`<${Sweeps} site=${site} queue=${body.queue} />`,
    run: async (send) => report(await finish(site, operation, body, await send())),
  };
}

async function finish(site, operation, { queue, group }, answer) {
  if (!answer.sweep_id) return answer;
  const { done, limit } = await waitEnd(site, { queue, sweep_id: answer.sweep_id });
  if (operation !== "queue.redrive") return { ...answer, purged: done };
  // The error of this read would claim that nothing was changed.
  const { dead } = await site.ask("queue.stats", { queue, group }).catch(() => ({}));
  return { ...answer, moved: done, limit, dead };
}

async function waitEnd(site, query) {
  for (;;) {
    const row = await site.ask("queue.sweeps", query).then(({ sweeps }) => sweeps[0], () => null);
    if (!row) throw new Error("The operation has started, and the cluster will finish it. Its progress is unknown.");
    if (row.state !== "running") return row;
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

/** Shows the running sweeps of a queue, including those of other clients. */
export function Sweeps({ site, queue }) {
  const { answer } = useAnswer(site, "queue.sweeps", { queue }, { every: 1000 });
  return (answer?.sweeps ?? []).filter(({ state }) => state === "running").map((each) => html`
    <p role="status" key=${each.sweep_id}>${VERBS[each.operation]}${
      each.group ? html` in the message group <${Name} of=${each.group} />` : null}: ${count(each.done)} of at most ${
      count(each.count)} messages.</p>`);
}
