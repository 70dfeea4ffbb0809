// Describes what a group's voters can tolerate, and how a change of its members affects that.
//
// A group has lists of node ids: `voters`, `learners`, `responding` (the members that are known to run) and `unready`
// (the voters that run but are not ready). `isDown` is true if no voter is ready, as during an election.

import { plural } from "../shared/format.js";

function majority(voters) {
  return Math.floor(voters.length / 2) + 1;
}

/** Returns how many more voters may fail. It is negative if the group has no majority. */
export function spare({ voters, responding, unready }) {
  return voters.filter((id) => responding.includes(id) && !unready.includes(id)).length - majority(voters);
}

/** Returns, for example, "3 voters, and a majority is 2. The service survives the loss of 1 voter." */
export function tolerance(group) {
  const { voters, responding, isDown } = group;
  const silent = voters.filter((id) => !responding.includes(id));
  const unready = isDown ? [] : voters.filter((id) => group.unready.includes(id));
  const left = spare(group);
  return [
    `${plural(voters.length, "voter")}, and a majority is ${majority(voters)}.`,
    silent.length ? `${silent.join(", ")} ${silent.length === 1 ? "does" : "do"} not respond.` : "",
    notReady(unready),
    voters.length - silent.length < majority(voters) ? "Too few voters respond for a majority."
      : isDown ? "No voter is ready at the moment, so the service is unavailable."
      : left < 0 ? "Too few voters are ready for a majority."
      : left === 0 ? "If one more voter fails, the service stops."
      : `The service survives the loss of ${plural(left, silent.length || unready.length ? "more voter" : "voter")}.`,
  ].filter(Boolean).join(" ");
}

/** Returns, for example, "queue2 is not ready.", or an empty string if there are no `ids`. */
export function notReady(ids) {
  return ids.length ? `${ids.join(", ")} ${ids.length === 1 ? "is" : "are"} not ready.` : "";
}

export function withVoter(group, id) {
  return { ...group, voters: [...new Set([...group.voters, id])], responding: [...group.responding, id] };
}

export function without(group, id) {
  return { ...group, voters: group.voters.filter((each) => each !== id) };
}
