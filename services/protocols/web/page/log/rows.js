// Chooses the log indexes that the view shows.

/** The usual number of rows. More are shown only if the nodes are at many different positions. */
const ROWS = 8;
/** The usual number with more than three nodes, whose narrow columns make the rows taller. */
const TALL_ROWS = 5;
/** The newest entries always get this many rows. */
const NEWEST_ROWS_MIN = 3;
const OVERWRITTEN_ROWS_MAX = 3;

/**
 * Returns ascending indexes for `logs`, which are responses of `node.log`. The newest entries alone would hide a node
 * that is far behind. So each node's last entry, its commit position and the latest overwritten entries get rows.
 */
export function indexesOf(logs) {
  const overwritten = [...new Set(logs.flatMap((log) => log.overwritten.map(({ index }) => index)))]
    .sort((a, b) => b - a);
  const positions = logs.flatMap(
    ({ commit_index: commit, last_index: last }) => [commit, Math.min(commit + 1, last), last]);
  const chosen = new Set([...positions, ...overwritten.slice(0, OVERWRITTEN_ROWS_MAX)].filter((index) => index > 0));
  const rows = logs.length > 3 ? TALL_ROWS : ROWS;
  const newest = Math.max(0, ...chosen);
  for (let index = newest; index > 0 && (chosen.size < rows || index > newest - NEWEST_ROWS_MIN); index -= 1) {
    chosen.add(index);
  }
  // A gap of one entry would need as much space as the entry.
  for (const index of [...chosen].filter((each) => chosen.has(each + 2))) chosen.add(index + 1);
  return [...chosen].sort((a, b) => a - b);
}

export function entryAt(log, index) {
  return log.entries.find((entry) => entry.index === index);
}
