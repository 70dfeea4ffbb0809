// The plans of the log view's actions (see `shared/action.js`). Their dialogs close at once, so that the user can
// watch the log.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { TITLES } from "../connection/site.js";
import { Lost } from "../connection/stream.js";
import { visible } from "../shared/names.js";

/** Long enough to read the view at leisure. */
const PARTITION_SECONDS = 120;
/** Far above the delay that makes a node sick, and below the election timeout. */
const DELAY_MS = 150;
/** A transfer can need several election timeouts. This time is added to the usual timeout of a request. */
const TRANSFER_WAIT_SECONDS = 5;
const UNTIL = `for ${PARTITION_SECONDS} s, or until you press Heal`;

/**
 * A harmless write for each group, as [operation, body for a name]. Each one removes a name that does not exist. A
 * message would leave its queue behind, a value could evict another one, and a lock's TTL would add further entries.
 */
const WRITES = {
  lock: ["lock.release", (key) => ({ key, client_id: "web-page" })],
  queue: ["queue.unschedule", (name) => ({ name })],
  cache: ["cache.delete", (key) => ({ key })],
};
/** The random part keeps the names of this tab apart from those of users and of other tabs. */
const NAME = `demo-${Math.random().toString(36).slice(2, 6)}`;
let writeCount = 0;

export function sendWrite(site, group, node) {
  const [operation, bodyOf] = WRITES[group];
  writeCount += 1;
  const name = `${site.prefixes?.[0] ?? ""}${NAME}-${writeCount}`;
  const write = `\`${operation} ${visible(name)}\``;
  const run = async (send) => {
    try {
      await send();
    } catch (error) {
      if (error instanceof Lost || error.reason === "outcome_unknown") {
        const text = `Outcome unknown: ${node.id} did not confirm ${write} in time.`;
        return { isUnknown: true, text: `${text} A client cannot tell whether it took effect.` };
      }
      // The usual text would say that the whole group has no leader.
      if (node.partition?.active && ["no_leader", "no_quorum"].includes(error.reason)) {
        throw new Error(`${node.id} rejected ${write}, because it is partitioned. Nothing was changed.`);
      }
      // Nobody holds the unused lock, but its release is in the log all the same.
      if (error.reason !== "not_held") throw error;
    }
    return { text: `${node.id} confirmed ${write}. The name is unused, so no data has changed.` };
  };
  return { requests: [{ operation, body: bodyOf(name), node: node.id }], run };
}

export function isolate({ id }) {
  return {
    title: `Isolate ${id}?`,
    says: html`<p><strong>${id}</strong> is cut off from its peers in all its groups ${UNTIL}. Its clients get errors.</p>`,
    requests: [partitionOf(id)],
    closesAtOnce: true,
    run: (send) => send().then(() => `${id} was cut off from its peers for ${PARTITION_SECONDS} s.`),
  };
}

export function slowDown({ id }) {
  return {
    title: `Slow down ${id}?`,
    says: html`<p>The messages between <strong>${id}</strong> and its peers are delayed by ${DELAY_MS} ms ${UNTIL}.</p>`,
    requests: [partitionOf(id, { delay_ms: DELAY_MS })],
    closesAtOnce: true,
    run: (send) => send().then(() => `${id} was slowed by ${DELAY_MS} ms for ${PARTITION_SECONDS} s.`),
  };
}

/** An isolated leader steps down within a second. So the partition begins only when the leader sends the entry. */
export function isolateDuringWrite(site, group, leader) {
  const { id } = leader;
  const write = sendWrite(site, group, leader);
  return {
    yes: `Isolate ${id}`,
    says: html`<p><strong>${id}</strong> is cut off from its peers in all its groups ${UNTIL}. This begins when it sends its
      next write, so that write is lost. The page sends a harmless one. The clients of ${id} get errors.</p>`,
    requests: [partitionOf(id, { at_next_write: true }), ...write.requests, { operation: "admin.heal", node: id }],
    closesAtOnce: true,
    run: async (partition, send, heal) => {
      await checkLeads(site, group, id);
      let outcome;
      try {
        await partition();
        outcome = await write.run(send);
        return outcome;
      } finally {
        // Otherwise the partition would begin with a later write. If this fails too, the table shows the partition.
        if (!outcome?.isUnknown) await heal().catch(() => {});
      }
    },
  };
}

/** If `node` is the leader, it chooses its successor. */
export function transferLeadership(site, group, leader, node) {
  const body = node === leader ? { group } : { group, to: node.id };
  return {
    title: `Transfer the leadership of ${TITLES[group]}?`,
    yes: "Transfer",
    says: html`<p><strong>${leader.id}</strong> hands over to ${
      body.to ? html`<strong>${body.to}</strong>` : "a follower that it chooses"}. Writes wait briefly.</p>`,
    requests: [{ operation: "admin.transfer_leader", body, node: leader.id, wait: TRANSFER_WAIT_SECONDS }],
    closesAtOnce: true,
    run: async (send) => {
      await checkLeads(site, group, leader.id);
      const answer = await send();
      return answer.leader === answer.previous ? `${answer.leader} was already the leader.`
        : `${answer.leader} took over from ${answer.previous} in term ${answer.term}.`;
    },
  };
}

function partitionOf(node, options) {
  return { operation: "admin.partition", body: { seconds: PARTITION_SECONDS, ...options }, node };
}

async function checkLeads(site, group, node) {
  const { role_name: role } = await site.ask("node.log", { group, limit: 1 }, { node });
  if (role !== "leader") throw new Error(`${node} is no longer the leader. Nothing was changed. Try again.`);
}
