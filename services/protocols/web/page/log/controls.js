// The buttons of the log view, with the outcome of the last action and the reasons why a button is unavailable.

import { html, useState } from "../../vendor/htm-preact/standalone.module.js";
import { healing } from "../cluster/partitions.js";
import { takesNoPart } from "../cluster/view.js";
import { Action } from "../shared/action.js";
import { Said } from "../shared/components.js";
import { Status, useScope } from "../shared/scope.js";
import { isolate, isolateDuringWrite, sendWrite, slowDown, transferLeadership } from "./actions.js";

const LOSE_A_WRITE = "Isolate the leader during a write";

/** `leader` is the id of the group's leader, or null. */
export function Controls({ site, group, leader }) {
  const [chosen, setChosen] = useState("");
  const scope = useScope(group);
  const nodes = site.of(group);
  const node = nodes.find(({ id }) => id === chosen);
  const leading = site.nodes.get(leader);
  const actions = actionsOf(site, group, node ?? leading, leading, scope.status.running);
  const propsOf = ({ name, plan, obstacle }) => (
    { name, plan, scope, disabled: Boolean(obstacle), hint: obstacle?.replaceAll("`", "") });
  const unavailable = Object.groupBy(
    Object.values(actions).filter(({ obstacle }) => obstacle), ({ obstacle }) => obstacle);
  return html`<section class="card controls" aria-label="Experiments">
    <label class="search"><span>Node</span>
      <select value=${node?.id ?? ""} onChange=${(event) => setChosen(event.target.value)}>
        <option value="">the leader${leader ? ` (${leader})` : ""}</option>
        ${nodes.map(({ id }) => html`<option key=${id} value=${id}>${id}</option>`)}
      </select></label>
    <div class="actions">
      <${Action} id="send-write" isDirect ...${propsOf(actions.write)} />
      <${Action} id="isolate" ...${propsOf(actions.isolate)} />
      <${Action} id="slow-down" ...${propsOf(actions.slow)} />
      <${Action} id="transfer-leadership" ...${propsOf(actions.transfer)} />
    </div>
    <p class="note">See an entry overwritten, in two steps:</p>
    <div class="actions">
      <${Action} id="lose-write" ...${propsOf(actions.lose)} />
      <${Action} id="heal-group" isDirect ...${propsOf(actions.heal)} />
    </div>
    <ul class="obstacles" aria-label="Unavailable buttons">
      ${Object.entries(unavailable).map(([obstacle, those]) => html`
        <li key=${obstacle}>
          <i>${those.map(({ name }) => name).join(", ")}:</i> <${Said} text=${obstacle} /></li>`)}</ul>
    <${Status} scope=${scope} />
  </section>`;
}

/** Returns the actions. An action's `obstacle` says why it is unavailable. Both nodes may be undefined. */
function actionsOf(site, group, node, leader, running) {
  const partitioned = site.of(group).filter(({ partition }) => partition);
  const action = (name, plan, ...obstacles) => (
    { name, plan, obstacle: [site.isFrozen && "The page is frozen.", ...obstacles].find(Boolean) });
  const noAdmin = !site.may("cluster")
    && `Your token needs the role admin${site.prefixes ? " and no prefixes" : ""}.`;
  const noPeer = site.of(group).length < 2 && "The group has only one node.";
  return {
    write: action("Send a write", () => sendWrite(site, group, node),
      !site.may("client") && "Your token needs the role client.", whyUnusable(node, group)),
    isolate: action("Isolate", () => isolate(node),
      noAdmin, noPeer, whyUnusable(node, group) ?? whyNoPartition(node)),
    slow: action("Slow down", () => slowDown(node),
      noAdmin, noPeer, whyUnusable(node, group) ?? whyNoPartition(node)),
    transfer: action(node === leader ? "Transfer leadership" : "Make it the leader",
      () => transferLeadership(site, group, leader, node),
      noAdmin, noPeer, whyUnusable(leader, group), whyUnusable(node, group),
      node?.partition?.active && `${node.id} is partitioned.`),
    lose: action(LOSE_A_WRITE, () => isolateDuringWrite(site, group, leader),
      noAdmin, noPeer, whyUnusable(leader, group) ?? whyNoPartition(leader)),
    heal: action("Heal", () => healing(partitioned),
      // A node proposes an overwritten write again if its client is still waiting.
      noAdmin, running === LOSE_A_WRITE && "The write is still waiting.",
      !partitioned.length && "No reachable node is partitioned."),
  };
}

function whyUnusable(node, group) {
  if (!node) return "The group has no leader.";
  if (!node.stream || !node.status) return `The page is not connected to ${node.id}.`;
  return takesNoPart(node, group) ? `${node.id} cannot use its data.` : null;
}

function whyNoPartition({ id, status, partition }) {
  if (!status.partitions_allowed) return `${id} needs \`MUFAKAT_ALLOW_PARTITIONS=true\`.`;
  return partition?.active ? `${id} is partitioned.` : null;
}
