// The cluster view: the nodes of each group, their roles in the last two minutes, and the elections.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { useHistories } from "../charts/metric_history.js";
import { ROLES_SECONDS, TITLES } from "../connection/site.js";
import { LastSeen, Legend, Said, Tag, Unreached } from "../shared/components.js";
import { bytes, count, duration, plural } from "../shared/format.js";
import { to } from "../shared/route.js";
import { Elections, Takeovers, electionsOf } from "./elections.js";
import { LimitWarnings } from "./limit_usage.js";
import { Overloads } from "./overload.js";
import { HealButton, Partitioned, describePartition } from "./partitions.js";
import { notReady } from "./quorum.js";
import { SickEvidence, SickTag, sicknessOf } from "./sickness.js";

export function Cluster({ site, asked }) {
  const { groups } = site;
  const { histories } = useHistories(site, 1);
  const elections = electionsOf(site);
  const leaders = Object.fromEntries(groups.map((group) => [group, leaderOf(site, group)]));
  const warnings = new Set([...site.nodes.values()].flatMap((node) => node.status?.warnings ?? []));
  return html`
    <h1 class="unseen">Cluster</h1>
    <div class="overview">
      <div class="messages-and-legend">
        <${Summary} site=${site} groups=${groups} />
        <${Overloads} site=${site} />
        <${Takeovers} elections=${elections} leaders=${leaders} />
        <${Unreached} site=${site} />
        ${groups.map((group) => html`<${LimitWarnings} key=${group} site=${site} group=${group} />`)}
        ${[...warnings].map((text) => html`<p class="hint" key=${text}><${Said} text=${sentence(text)} /></p>`)}
        <${Legend} label="Legend of the last two minutes" meanings=${STRIP_LEGEND} />
      </div>
      <div>${groups.map((group) => html`<${Group} key=${group} site=${site} group=${group} histories=${histories} />`)}</div>
    </div>
    <${Elections} site=${site} elections=${elections} asked=${asked} />`;
}

/** Returns the leader of a group, according to the reachable nodes with the highest term. */
export function leaderOf(site, group) {
  const said = site.of(group).filter((node) => node.stream && node.status?.groups[group]);
  const latest = Math.max(...said.map((node) => node.status.groups[group].term));
  const knowing = said.filter((node) => node.status.groups[group].term === latest);
  return knowing.map((node) => node.status.groups[group].leader).find((leader) => leader) ?? null;
}

/** True if the node runs without this group, because its data is damaged or too new. */
export function takesNoPart(node, group) {
  return Boolean(node?.stream && node.status && !node.status.groups[group]);
}

/** Returns the ids of the voters that run the group but are not ready, for example after the loss of their disk. */
export function unreadyOf(site, group) {
  const nodes = site.reporting(group);
  const voters = nodes[0]?.status.groups[group].voters ?? [];
  return nodes.filter((node) => node.stream && voters.includes(node.id) && !node.isReady(group)).map(({ id }) => id).sort();
}

function Summary({ site, groups }) {
  if (!site.door) return html`<${Banner} kind="warned" text="Looking for a reachable node." />`;
  const nodes = [...site.nodes.values()];
  if (nodes.some((node) => node.isAsked)) return html`<${Banner} kind="" text="Loading the node status." />`;
  const gone = nodes.filter((node) => node.isGone);
  const leaderless = groups.filter((group) => !leaderOf(site, group));
  const absent = nodes.filter((node) => node.stream && node.groups.some((group) => takesNoPart(node, group)));
  const partitioned = nodes.filter(({ partition }) => partition);
  const sickNodes = nodes.map((node) => ({ node, sick: sicknessOf(site, node) })).filter(({ sick }) => sick);
  const isStuck = (id) => sicknessOf(site, site.nodes.get(id))?.cause === "stuck_disk";
  const isCutOff = (id) => site.nodes.get(id).partition?.active;
  // Without a leader, no node is ready.
  const unready = [...new Set(groups.flatMap((group) => (leaderless.includes(group) ? [] : unreadyOf(site, group))))]
    .filter((id) => !isCutOff(id) && !isStuck(id));
  const isBad = leaderless.length || site.unreached.length;
  const isWell = !isBad && [gone, absent, unready, partitioned, sickNodes].every(({ length }) => !length);
  const said = [
    ...leaderless.map((group) => `${TITLES[group]}: no leader.`),
    ...site.unreached.filter((group) => !groups.includes(group)).map((group) => `${TITLES[group]}: no node responds.`),
    gone.length ? `${gone.map((node) => node.id).join(", ")} cannot be reached.` : "",
    absent.length ? `${absent.map((node) => node.id).join(", ")} cannot use the data on disk.` : "",
    ...sickNodes.map(({ sick }) => `${sick.problem}.`),
    ...partitioned.map(describePartition),
    notReady(unready),
    isWell ? `All ${nodes.length} nodes answer, and every group has a leader.` : "",
  ];
  const urgent = leaderless.flatMap((group) => site.of(group)).find((node) => node.isGone) ?? gone[0];
  const isExplained = leaderless.every((group) => site.of(group).some(({ id }) => isCutOff(id)));
  return html`<${Banner} kind=${isWell ? "well" : isBad ? "bad" : "warned"} text=${said.filter(Boolean).join(" ")}
    remedy=${remedyOf(urgent?.id, leaderless.length > 0, isExplained)}>
    ${sickNodes.map(({ node, sick }) => html`<${SickEvidence} key=${node.id} node=${node} sick=${sick} />`)}
    <${HealButton} site=${site} nodes=${partitioned} /><//>`;
}

function Banner({ kind, text, remedy, children }) {
  return html`<div class="summary ${kind}">
    <p role="status">${text}</p>
    ${remedy ? html`<p class="evidence"><${Said} text=${remedy} /></p>` : null}
    ${children}
  </div>`;
}

/**
 * `gone` is the id of an unreachable node, if any. The page cannot know whether it has stopped, or how it is run.
 * `isExplained` is true if each group without a leader has a partitioned node.
 */
function remedyOf(gone, isLeaderless, isExplained) {
  const majority = isLeaderless ? "A group elects a leader once a majority of its nodes can reach each other. " : "";
  if (!gone) return isExplained ? majority
    : `${majority}If this lasts, check the network and the nodes' logs, or run \`mufakat doctor\`.`;
  return `${majority}Start each stopped node the way you run it, for example with \`make start NODE=${gone}\`, \`mufakat start ${
    gone}\` or \`docker compose start ${gone}\`. If a node is running, check its log and the network.`;
}

/** The warning of each group, as [history column, text for the count, link to the sorted list]. */
const TROUBLE = {
  lock: ["lock.waiting", (number) => `${plural(number, "owner")} waiting`, to("locks", { sort: "waiting" })],
  queue: ["queue.dead", (number) => plural(number, "dead letter"), to("queues", { sort: "dead" })],
};

function Trouble({ group, measured }) {
  const [column, say, list] = TROUBLE[group] ?? [];
  const number = measured?.columns[column]?.at(-1);
  return number ? html`<a class="end" href=${list}>${say(number)}</a>` : null;
}

function Group({ site, group, histories }) {
  const nodes = site.of(group);
  const leader = leaderOf(site, group);
  const leading = site.nodes.get(leader);
  const lags = leading?.stream ? leading.status?.groups[group]?.peer_lags : null;
  const term = Math.max(0, ...nodes.map((node) => node.status?.groups[group]?.term ?? 0));
  const committed = Math.max(0, ...nodes.map((node) => (node.stream && node.status?.groups[group]?.commit_index) || 0));
  return html`<section class="card" aria-labelledby="group-${group}">
    <div class="title">
      <h2 id="group-${group}">${TITLES[group]}</h2>
      <p>${leader ? html`<strong>${leader}</strong> leads in term ${count(term)}` : nodes.some((node) => node.isAsked) ? "" : "No leader"}</p>
      ${committed ? html`<p>committed up to entry ${count(committed)}</p>` : null}
      <${Trouble} group=${group} measured=${histories[leader]} />
    </div>
    <div class="scroll" tabindex="0" role="group" aria-label="Nodes of ${TITLES[group]}">
      <table class="nodes stacked">
        <thead><tr>
          <th scope="col">Node</th><th scope="col">Role</th><th scope="col" class="strip">Last two minutes</th>
          ${Object.keys(FACTS).map((name) => html`<th scope="col" class="number">${name}</th>`)}
        </tr></thead>
        <tbody>${nodes.map((node) => html`<${Row} key=${node.id} node=${node} group=${group} lacks=${lags?.[node.id]}
          sick=${sicknessOf(site, node)} />`)}</tbody>
      </table>
    </div>
  </section>`;
}

/** The largest number that fits in a column. After a restore, a node can lack a number of entries with 15 digits. */
const FITTING_MAX = 99_999_999;
const compact = new Intl.NumberFormat("en", { notation: "compact" });

function fitted(number) {
  return number > FITTING_MAX ? html`<span title=${count(number)}>${compact.format(number)}</span>` : count(number);
}

/**
 * A node that is down or cut off does not know what it has missed, but the leader does. `lacks` is the leader's count.
 * It is a lower bound if the node has not responded to this leader.
 */
function behind(node, is, lacks) {
  if (node.stream && is) return fitted(Math.max(is.lag, lacks ?? 0));
  return lacks === undefined ? "–" : html`≥ ${fitted(lacks)}`;
}

/**
 * The columns of the node table. Each function formats a value from `is`, the node's status for the group. Log indexes
 * are no column: the nodes are polled at different times, so a follower would often seem to be ahead of its leader.
 */
const FACTS = {
  Term: (_, is) => count(is?.term),
  Behind: behind,
  Log: (_, is) => bytes(is?.log_bytes),
  "Disk free": (node) => bytes(node.status?.disk?.free_bytes),
  "Read lease": (node, is) => (!node.stream ? "–" : is?.read_lease_ms === null ? "not used" : is?.read_lease_ms ? "valid" : "none"),
  Up: (node, is) => (node.stream ? duration(is?.uptime_s) : "–"),
};

function Row({ node, group, lacks, sick }) {
  const is = node.status?.groups[group];
  const role = node.isGone ? "gone" : node.status ? (is?.role_name ?? "absent") : "asked";
  // A partitioned node is not ready either, but its reason would advise the user to check the network.
  const reported = node.stream && !(is && node.partition?.active) ? node.status?.not_ready[group] : null;
  const isSaid = sick?.cause === "stuck_disk" && node.status?.not_ready_codes?.[group]?.code === "stuck_disk";
  const reason = isSaid ? null : reported;
  return html`<tr class="${role} ${reason ? "explained" : ""}">
    <th scope="row">${node.id}</th>
    <td><${Tag} kind=${role}>${ROLE_WORDS[role]}<//><${LastSeen} node=${node} />
      <${SickTag} sick=${sick} /><${Partitioned} node=${node} /></td>
    <td class="strip"><${Strip} spans=${node.roles[group] ?? []} id=${node.id} /></td>
    ${Object.entries(FACTS).map(([name, tell]) => html`
      <td class="number ${node.isGone && tell !== behind ? "old" : ""}" data-name=${name}>${tell(node, is, lacks)}</td>`)}
  </tr>
  ${reason ? html`<tr><td class="reason wide" colspan=${3 + Object.keys(FACTS).length}>${node.id}: <${Said} text=${sentence(reason)} /></td></tr>` : null}`;
}

export const ROLE_WORDS = {
  leader: "leader", follower: "follower", candidate: "candidate", absent: "data unusable", gone: "unreachable",
  asked: "connecting", unknown: "not observed",
};

const STRIP_LEGEND = {
  leader: "leader", follower: "follower", candidate: "candidate", absent: "unavailable", unknown: "not observed",
};

/** Draws a timeline of a node's roles. The right edge is the current time. */
function Strip({ spans, id }) {
  const now = spans.at(-1)?.to ?? 0;
  const x = (at) => Math.max(0, ROLES_SECONDS - (now - at) / 1000);
  return html`<svg class="strip" viewBox="0 0 ${ROLES_SECONDS} 10" preserveAspectRatio="none" role="img"
      aria-label="${id} was ${spans.map(({ role }) => ROLE_WORDS[role]).join(", then ")}">
    ${spans.map(({ role, from, to }) => html`
      <rect class=${role} x=${x(from)} width=${Math.max(0.6, x(to) - x(from))} y="0" height="10" />`)}
  </svg>`;
}

function sentence(text) {
  const begun = text.charAt(0).toUpperCase() + text.slice(1);
  return /[.!?]$/.test(begun) ? begun : `${begun}.`;
}
