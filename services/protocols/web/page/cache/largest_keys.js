// Shows the cache's largest keys. It scans them once on request, because a scan costs the node time.

import { html, useEffect, useState } from "../../vendor/htm-preact/standalone.module.js";
import { Problem, Search } from "../shared/components.js";
import { bytes, plural, timeOfDay } from "../shared/format.js";
import { Name } from "../shared/names.js";
import { change, to, withoutEmpty } from "../shared/route.js";
import { FIRST_PAGE } from "./redis_collections.js";

const ROWS_MAX = 50;
const NOTHING = { rows: [], scanned: 0 };

export function Largest({ site, asked }) {
  const [round, setRound] = useState(0);
  const { rows, scanned, endedAt, problem } = useScan(site, asked.prefix, round);
  const isBusy = !endedAt && !problem;
  return html`<section class="card" aria-label="Largest keys">
    <div class="title">
      <${Search} label="Begins with" value=${asked.prefix} onChange=${(prefix) => change({ prefix }, { replace: true })} />
      <p role="status">${endedAt ? `${plural(scanned, "key")} scanned at ${timeOfDay(endedAt)}`
        : `${isBusy ? "Scanning…" : "Incomplete:"} ${plural(scanned, "key")} so far`}</p>
      <button disabled=${isBusy} onClick=${() => setRound(round + 1)}>Scan again</button>
    </div>
    <${Problem} error=${problem} />
    ${rows.length ? html`<table class="stacked">
      <thead><tr><th scope="col">Key</th><th scope="col">Type</th><th scope="col" class="number">Size</th></tr></thead>
      <tbody>${rows.map((each) => html`<tr key=${each.key}>
        <th scope="row"><a href=${to("cache", { ...asked, ...FIRST_PAGE, key: each.key })}><${Name} of=${each.key} /></a></th>
        <td data-name="Type">${each.type}</td>
        <td class="number" data-name="Size">${bytes(each.bytes)}</td>
      </tr>`)}</tbody>
    </table>` : endedAt ? html`<p class="quiet">Nothing is cached${asked.prefix ? " with this prefix in database 0" : ""}.</p>` : null}
  </section>`;
}

/** Sends one request after another until all keys are scanned, and merges the results. Leaving the view stops it. */
function useScan(site, prefix, round) {
  const [found, setFound] = useState(NOTHING);
  useEffect(() => {
    let isOver = false;
    const scan = async () => {
      let { rows, scanned } = NOTHING;
      let after;
      do {
        const answer = await site.ask("cache.largest", withoutEmpty({ prefix, after, limit: ROWS_MAX }));
        if (isOver) return;
        rows = [...rows, ...answer.largest].sort((a, b) => b.bytes - a.bytes).slice(0, ROWS_MAX);
        scanned += answer.scanned;
        after = answer.next;
        setFound({ rows, scanned, endedAt: after ? null : Date.now() });
      } while (after);
    };
    setFound(NOTHING);
    scan().catch((problem) => isOver || setFound((before) => ({ ...before, problem })));
    return () => {
      isOver = true;
    };
  }, [site, prefix, round]);
  return found;
}
