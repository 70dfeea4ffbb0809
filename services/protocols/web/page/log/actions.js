// The actions of the log view. Each returns `{text, isUnknown}`, or rejects with an error for `Problem`.

import { Lost } from "../connection/stream.js";
import { visible } from "../shared/names.js";

/** Long enough to read the view at leisure. */
const PARTITION_SECONDS = 120;
/** Far above the delay that makes a node sick, and below the election timeout. */
const DELAY_MS = 150;
/** A transfer can need several election timeouts. This time is added to the usual timeout of a request. */
const TRANSFER_WAIT_SECONDS = 5;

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

export async function sendWrite(site, group, node) {
  const [operation, bodyOf] = WRITES[group];
  writeCount += 1;
  const name = `${site.prefixes?.[0] ?? ""}${NAME}-${writeCount}`;
  const write = `\`${operation} ${visible(name)}\``;
  try {
    await site.ask(operation, bodyOf(name), { node: node.id });
    return { text: `${node.id} confirmed ${write}. The name is unused, so no data has changed.` };
  } catch (error) {
    if (error instanceof Lost || error.reason === "outcome_unknown") {
      const text = `Outcome unknown: ${node.id} did not confirm ${write} in time.`;
      return { isUnknown: true, text: `${text} A client cannot tell whether it took effect.` };
    }
    // The usual text would say that the whole group has no leader.
    if (node.partition?.active && ["no_leader", "no_quorum"].includes(error.reason)) {
      throw new Error(`${node.id} rejected ${write}, because it is partitioned. Nothing was changed.`);
    }
    throw error;
  }
}

export async function isolate(site, node) {
  await site.ask("admin.partition", { seconds: PARTITION_SECONDS }, { node: node.id });
  return { text: `${node.id} was cut off from its peers for ${PARTITION_SECONDS} s.` };
}

export async function slowDown(site, node) {
  await site.ask("admin.partition", { seconds: PARTITION_SECONDS, delay_ms: DELAY_MS }, { node: node.id });
  return { text: `${node.id} was slowed by ${DELAY_MS} ms for ${PARTITION_SECONDS} s.` };
}

/** An isolated leader steps down within a second. So the partition begins only when the leader sends the entry. */
export async function isolateDuringWrite(site, group, leader) {
  const ask = (operation, body) => site.ask(operation, body, { node: leader.id });
  // The page's status can be a second old.
  if ((await ask("node.log", { group, limit: 1 })).role_name !== "leader") {
    throw new Error(`${leader.id} is no longer the leader. Try again.`);
  }
  let outcome;
  try {
    await ask("admin.partition", { seconds: PARTITION_SECONDS, at_next_write: true });
    outcome = await sendWrite(site, group, leader);
    return outcome;
  } finally {
    // Otherwise the partition would begin with a later write. If this fails too, the table shows the partition.
    if (!outcome?.isUnknown) await ask("admin.heal", {}).catch(() => {});
  }
}

/** If `node` is the leader, it chooses its successor. */
export async function transferLeadership(site, group, leader, node) {
  const body = node === leader ? { group } : { group, to: node.id };
  const answer = await site.ask("admin.transfer_leader", body, { node: leader.id, wait: TRANSFER_WAIT_SECONDS });
  return { text: answer.leader === answer.previous ? `${answer.leader} was already the leader.`
    : `${answer.leader} took over from ${answer.previous} in term ${answer.term}.` };
}
