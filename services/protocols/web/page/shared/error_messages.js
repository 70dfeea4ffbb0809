// Explains errors to users. The nodes' own messages are written for programs that can retry.

import { Lost } from "../connection/stream.js";

/** The cause of each temporary error, by its `reason`. */
const CAUSES = {
  no_leader: "This service has no leader at the moment. It needs a majority of its nodes to elect one.",
  no_quorum: "This service cannot reach a majority of its nodes.",
  outcome_unknown: "The nodes did not agree in time.",
  stopping: "The node is shutting down.",
  storage_failed: "The disk of the node has failed or is full.",
  overloaded: "The node is too busy.",
};

/** True if the cause is a node or a group that is down, so that the cluster view shows more. */
export function isOutage(error) {
  return error instanceof Lost || ["no_leader", "no_quorum", "outcome_unknown"].includes(error.reason);
}

/** True if the same request can succeed later. */
export function isTemporary(error) {
  return error instanceof Lost || Object.hasOwn(CAUSES, error.reason);
}

/** Returns the text for an error. `error.isPolled` is true if the page repeats the request by itself. */
export function explain(error) {
  if (error.reason === "forbidden") return `Your token does not allow this. ${error.message}`;
  if (error.reason === "no_such_route") return "This needs a newer release on the node. Finish the upgrade first.";
  // The disk works, and a retry does not help. Only the node's text names the message and the remedy.
  if (error.reason === "storage_failed" && error.body?.damaged_payload) return error.message;
  const cause = error instanceof Lost ? error.message : CAUSES[error.reason];
  if (!cause) return error.message;
  if (error.isPolled) return `${cause} The page keeps trying.`;
  const isUnknown = error.mayHaveRun || error instanceof Lost || error.reason === "outcome_unknown";
  return `${cause} ${isUnknown ? "Check the result before you try again." : "Nothing was changed. Try again later."}`;
}
