// Makes the example requests of `/openapi.json` harmless. Their names, such as `jobs`, are likely to be in use.

/** The fields that name a lock, a queue, a schedule, a key or a tag, or a list of them. */
const NAMES = new Set(["key", "keys", "delete", "tag", "tags", "name", "queue", "queues", "dead_letter_queue"]);
/** The fields with ids that the cluster assigns. It never assigns 0, but any other example could be real. */
const IDS = new Set(["msg_id", "msg_ids", "move_id", "messages"]);
/** The fields with the user's own data. */
const DATA = new Set(["payload", "val", "value"]);

/** Returns the example of an operation with names that begin with `prefix`, and with ids that do not exist. */
export function harmless({ group, example, fields }, prefix) {
  const convert = (value, field) => {
    if (DATA.has(field) || value === null) return value;
    if (Array.isArray(value)) return value.map((each) => convert(each, field));
    if (typeof value === "object") {
      return Object.fromEntries(Object.entries(value).map(
        ([name, each]) => (field === "if_versions" ? [prefix + name, each] : [name, convert(each, name)])));
    }
    if (IDS.has(field)) return "0";
    return NAMES.has(field) || (group === "queue" && field === "to") ? prefix + value : value;
  };
  // Without a name, a request would go to the queue `default`.
  const needsQueue = fields.some(({ name, schema }) => name === "queue" && schema.default === "default");
  return convert(needsQueue ? { queue: "default", ...example } : example);
}
