// Decides which requests any part of the page may send. All others need the permit, which only the dialogs have.

/** The operations that change no data. An operation that is not listed counts as a change. */
const READS = new Set([
  "admin.backup_parts", "admin.connections", "admin.limits",
  "cache.elements", "cache.eviction", "cache.history", "cache.largest", "cache.line", "cache.lines",
  "cache.slowlog", "cache.watch",
  "lock.graph", "lock.history", "lock.list", "lock.status",
  "node.backups", "node.elections", "node.history", "node.livez", "node.log", "node.status",
  "queue.exceptions", "queue.groups", "queue.history", "queue.list", "queue.moves", "queue.peek", "queue.schedules",
  "queue.sources", "queue.stats", "queue.sweeps",
]);

const PERMIT = Symbol("permit");
let isTaken = false;

/** Returns the permit to its first caller, `shared/action.js`. */
export function takeChangePermit() {
  if (isTaken) throw new Error("Only one module may send changes. Use `Action`.");
  isTaken = true;
  return PERMIT;
}

/** Throws if a request could change something and does not come from an `Action`. */
export function checkPermitted(operation, body, permit) {
  const isRead = READS.has(operation) || (operation === "queue.config" && body.dry_run === true);
  if (!isRead && permit !== PERMIT) throw new Error(`${operation} can change data, so only an \`Action\` may send it.`);
}
