// Shows the last backup of each group, and downloads a new one.
//
// The download uses a stream, like all other requests. A plain link could carry no token, and could not reach a group
// that the page's node does not host.

import { html, useState } from "../../vendor/htm-preact/standalone.module.js";
import { TITLES } from "../connection/site.js";
import { Lost } from "../connection/stream.js";
import { Problem, useAnswers } from "../shared/components.js";
import { bytes, dateAndTime, duration } from "../shared/format.js";
import { Status, useScope } from "../shared/scope.js";

/** The download fails if no part arrives for this long, because a frozen node does not close its stream. */
const SILENCE_MS_MAX = 15_000;
/** Time for the browser to save a file, before the page frees its content. */
const SAVE_MS_MAX = 600_000;

/**
 * Polls the backups that each node has served. `of(node)` returns `{node, group, at, ago}` for each of them, or
 * undefined if the node has not responded.
 */
export function useBackups(site) {
  const { answers, problems } = useAnswers(site, [...site.nodes.values()], "node.backups", {});
  const of = ({ id }) => answers[id] && Object.entries(answers[id].groups).filter(([, last]) => last).map(
    ([group, last]) => ({ node: id, group, at: last.taken_at * 1000, ago: last.age_s }));
  return { of, problem: Object.values(problems).find(({ status }) => status === 403) };
}

export function Ago({ at, ago }) {
  return html`${dateAndTime(at)} <span class="quiet">${duration(Math.max(1, ago))} ago</span>`;
}

export function Backups({ site }) {
  const backups = useBackups(site);
  const scope = useScope();
  return html`<section class="card" aria-label="Backups">
    <${Problem} error=${backups.problem} />
    <${Status} scope=${scope} />
    <table class="stacked">
      <thead><tr><th scope="col">Service</th><th scope="col">Last complete backup</th><td></td></tr></thead>
      <tbody>${site.groups.map((group) => html`<tr key=${group}>
        <th scope="row">${TITLES[group]}</th>
        <td class="wide" data-name="Last complete backup"><${Last} nodes=${site.of(group)} group=${group} backups=${backups} /></td>
        <td class="action wide">${site.may("cluster") ? html`<${Download} site=${site} group=${group} scope=${scope} />` : null}</td>
      </tr>`)}</tbody>
    </table>
    <p class="note">A backup has every write that was acknowledged before it began. The node keeps serving meanwhile. The
      nodes record each backup that they send completely, but cannot know whether the file still exists.</p>
  </section>`;
}

function Last({ nodes, group, backups }) {
  const served = nodes.flatMap((node) => backups.of(node) ?? []).filter((each) => each.group === group);
  const [last] = served.sort((a, b) => a.ago - b.ago);
  const unknown = nodes.filter((node) => !backups.of(node)).map(({ id }) => id);
  if (unknown.length === nodes.length) return html`<span class="quiet">unknown</span>`;
  return html`${last ? html`<${Ago} ...${last} />, from ${last.node}` : "none recorded"}
    ${unknown.length ? html`<div class="quiet">Backups from ${unknown.join(", ")} are unknown.</div>` : null}`;
}

function Download({ site, group, scope }) {
  const [received, setReceived] = useState(null);
  const download = async () => {
    const tell = scope.begin(null);
    setReceived(0);
    try {
      const file = await site.atAnyNode(group, (node) => receive(site, node, group, setReceived));
      save(file);
      tell({ text: `The backup ${file.name} (${bytes(file.size)}) is complete. Restore it with \`mufakat restore\`.` });
    } catch (error) {
      tell({ problem: error });
    }
    setReceived(null);
    site.refresh();
  };
  return html`<button disabled=${received !== null} onClick=${download}>${
    received === null ? "Download a backup" : `Receiving: ${bytes(received)}`}</button>`;
}

/** Returns a backup as a `File`. Rejects unless the node confirms the end, so a partial backup is never saved. */
async function receive(site, node, group, onProgress) {
  const stream = await site.connect(node);
  const { promise, resolve, reject } = Promise.withResolvers();
  const parts = [];
  let name;
  let size = 0;
  let timer;
  const watch = () => {
    clearTimeout(timer);
    timer = setTimeout(() => reject(new Lost(`${node.id} has stopped sending the backup.`)), SILENCE_MS_MAX);
  };
  watch();
  stream.follow("admin.backup_parts", { group }, (event, data) => {
    watch();
    if (event === "file") name = data.name;
    if (event !== "part") return;
    // A browser can move a Blob to its disk, which it cannot do with an array.
    parts.push(new Blob([fromBase64(data.base64)]));
    onProgress((size += parts.at(-1).size));
  }, (error) => (error ? reject(error) : resolve(new File(parts, name))));
  return promise.finally(() => {
    clearTimeout(timer);
    stream.close();
  });
}

function fromBase64(text) {
  const letters = atob(text);
  const decoded = new Uint8Array(letters.length);
  for (let at = 0; at < letters.length; at += 1) decoded[at] = letters.charCodeAt(at);
  return decoded;
}

function save(file) {
  const link = Object.assign(document.createElement("a"), { href: URL.createObjectURL(file), download: file.name });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), SAVE_MS_MAX);
}
