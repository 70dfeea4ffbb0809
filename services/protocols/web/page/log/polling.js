// Polls the logs of a group's nodes while the view is open and the tab is visible.

import { useEffect, useState } from "../../vendor/htm-preact/standalone.module.js";
import { leaderOf, takesNoPart } from "../cluster/view.js";
import { entryAt, indexesOf } from "./rows.js";

const AGAIN_MS = 500;
/** A round waits for all nodes, so a frozen node must fail quickly. */
const ANSWER_MS_MAX = 1500;
const ENTRIES_PER_REQUEST_MAX = 20;

/**
 * Returns `{log, at, problem, isOld}` by node id. `log` is the response of `node.log` that arrived at the time `at`.
 * If a node has not responded in the last round, its previous log is kept and `isOld` is true.
 */
export function useLogs(site, group) {
  const [found, setFound] = useState({});
  useEffect(() => {
    let timer;
    let isOver = false;
    let latest = {};
    // A page that was frozen before this view opened still reads the logs once.
    const isWanted = () => !isOver && !document.hidden && !(site.isFrozen && Object.keys(latest).length);
    const poll = async () => {
      const read = isWanted() && await readLogs(site, group, latest, isWanted);
      if (read && isWanted()) {
        latest = read;
        setFound(read);
      }
      if (!isOver) timer = setTimeout(poll, AGAIN_MS);
    };
    poll();
    return () => {
      isOver = true;
      clearTimeout(timer);
    };
  }, [site, group]);
  return found;
}

async function readLogs(site, group, before, isWanted) {
  const members = site.of(group).filter((node) => !takesNoPart(node, group));
  const found = Object.fromEntries(
    members.filter(({ id }) => before[id]).map(({ id }) => [id, { ...before[id], isOld: true }]));
  const read = async ({ id, stream }) => {
    if (!stream || !isWanted()) return;
    try {
      const log = await stream.ask("node.log", { group, limit: ENTRIES_PER_REQUEST_MAX }, { within: ANSWER_MS_MAX });
      found[id] = { log, at: Date.now() };
    } catch (problem) {
      found[id] = { ...found[id], problem: Object.assign(problem, { isPolled: true }) };
    }
  };
  // The leader is read last. Otherwise, under load, its followers would seem to be ahead of it.
  const leader = leaderOf(site, group);
  await Promise.all(members.filter(({ id }) => id !== leader).map(read));
  await Promise.all(members.filter(({ id }) => id === leader).map(read));
  const indexes = indexesOf(Object.values(found).map(({ log }) => log).filter(Boolean));
  const fresh = members.filter(({ id }) => found[id]?.log && !found[id].isOld);
  await Promise.all(fresh.map((node) => addEarlierEntries(node, found[node.id].log, indexes, isWanted)));
  return found;
}

/** Adds the entries at `indexes` that come before the listed ones, so that they can be compared with other nodes. */
async function addEarlierEntries(node, log, indexes, isWanted) {
  let missing = indexes.filter(
    (index) => log.first_index <= index && index <= log.last_index && !entryAt(log, index));
  while (missing.length && isWanted()) {
    const to = missing.at(-1);
    const from = missing.find((index) => index > to - ENTRIES_PER_REQUEST_MAX);
    const body = { group: log.group, to, limit: to - from + 1 };
    // After a failure, the table marks these entries as not read.
    const earlier = await node.stream?.ask("node.log", body, { within: ANSWER_MS_MAX }).catch(() => null);
    if (earlier?.term !== log.term) return;
    log.entries.push(...earlier.entries);
    missing = missing.filter((index) => index < from);
  }
}
