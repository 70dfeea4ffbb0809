// Shows where the messages of a dead-letter queue came from, and moves them back.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Action } from "../shared/action.js";
import { Problem, useAnswer } from "../shared/components.js";
import { count, plural } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { toChanged } from "./links.js";
import { REFUSED_MARK, Subject } from "./plans.js";

/** The number of sources that are listed. Each message also links to its source. */
const SOURCES_MAX = 10;

/** Explanations for the `trouble` field of a stopped move. */
const TROUBLES = {
  no_source: "The next message was never a dead letter.",
  queue_gone: "The next message's queue was deleted.",
  queue_full: "The next message's queue is full, or has too many dead letters.",
};

/** `counts` is the response of `/queue/stats` for the queue or the group of `query`. */
export function Returning({ site, scope, query, counts }) {
  const { queue, group, source, text } = query;
  const moves = useAnswer(site, "queue.moves", { queue });
  const { answer: found } = useAnswer(site, "queue.sources", { queue, limit: SOURCES_MAX }, { isOptional: true });
  const last = moves.answer?.moves[0];
  // A limit on the number of moved messages is true only together with the mark of the same response.
  const ofSource = found?.sources.find((each) => each.source === source)?.count;
  const bound = ofSource < counts.ready ? { ready: ofSource, mark: found.mark } : counts;
  const name = `Send back all ${source ? "from this source" : count(counts.ready)}${group ? " of this group" : ""}`;
  const hint = text ? "This affects messages that the search hides. Clear the search first." : null;
  return html`<div class="title">
      <p>${source ? "These messages can return to the queue in which they failed." : "This queue has dead letters of other queues."}
        ${found && !source && !group ? html` <${Sources} found=${found} />` : null}</p>
      ${site.may("admin") ? html`<span class="end"><${Action} id="move-back" name=${name} scope=${scope} hint=${hint}
        disabled=${Boolean(hint) || last?.state === "running" || !counts.ready} plan=${() => movePlan(query, bound)} /></span>` : null}
    </div>
    ${last?.state === "running" || last?.trouble ? html`<${Progress} move=${last} />` : null}
    <${Problem} error=${moves.problem} />`;
}

function Sources({ found: { sources, source_count: all } }) {
  return html`Show only those from ${sources.map((each, index) => html`${index ? ", " : ""}<a href=${toChanged({ source: each.source })}>
    <${Name} of=${each.source} /> (${count(each.count)})</a>`)}.${
    all > sources.length ? ` Not listed: ${plural(all - sources.length, "source")}.` : ""}`;
}

function Progress({ move }) {
  return html`<p class="quiet" role="status">${move.trouble ? "The last move has stopped" : "A move is running"}${
    move.source ? html`, for the source <${Name} of=${move.source} />` : null}${
    move.group ? html`, for the message group <${Name} of=${move.group} />` : null}. Moved: ${count(move.moved)} of at most ${
    count(move.count)}. ${TROUBLES[move.trouble] ?? ""}${move.blocked ? "The rest wait for an earlier message of their group." : ""}</p>`;
}

function movePlan({ queue, group, source }, { ready, mark }) {
  const subject = html`<${Subject} queue=${queue} group=${group} />`;
  return {
    yes: "Send back",
    says: html`<p>${source
      ? html`All ready messages of ${subject} that came from <${Subject} queue=${source} /> return to that queue, and will be
        delivered again: at most ${count(ready)}. Those of other sources stay.`
      : html`${plural(ready, "ready message")} of ${subject} will be delivered again, each in the queue that it came from: all, on
        all pages.`}</p>
      <p>Messages that arrive from now on stay.</p>`,
    requests: [{ operation: "queue.move", body: { queue, group, source, as_of: mark } }],
    refusals: { changed: REFUSED_MARK, under_way: "Another move from this queue is running. Nothing was changed. Try again after its end." },
    run: async (send) => {
      const begun = await send();
      return begun.count ? `At most ${plural(begun.count, "message")} on the way back.` : "No message was left to send back.";
    },
  };
}
