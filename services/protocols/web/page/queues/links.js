// The tabs and URLs of the details of a queue.

import { read, to } from "../shared/route.js";

/** The names of the tabs that list the messages of one state. */
export const STATES = { ready: "Ready", in_flight: "In flight", delayed: "Delayed", dead: "Dead letters" };

/** The URL parameters of the details, all empty. `state` is the tab, and the last three are its filters. */
export const CLOSED = { queue: "", state: "", text: "", group: "", source: "" };

/** Returns the URL that opens a queue with a tab and filters. The list of queues keeps its filter and order. */
export function toQueue(queue, details = {}) {
  return to("queues", { ...read().asked, ...CLOSED, queue, ...details });
}

/** Returns the URL of the open queue with another tab or filter. */
export function toChanged(details) {
  return to("queues", { ...read().asked, ...details });
}
