// Describes what a group's voters can tolerate, and how a change of its members affects that.
//
// A group is `{voters, learners, responding}`: lists of node ids. `responding` has the members that are known to run.

import { plural } from "./format.js";

function majority(voters) {
  return Math.floor(voters.length / 2) + 1;
}

/** Returns how many more voters may fail. It is negative if the group has no majority. */
export function spare({ voters, responding }) {
  return voters.filter((id) => responding.includes(id)).length - majority(voters);
}

/** Returns, for example, "3 voters, and a majority is 2. The service survives the loss of 1 voter." */
export function tolerance(group) {
  const { voters, responding } = group;
  const silent = voters.filter((id) => !responding.includes(id));
  const left = spare(group);
  return [
    `${plural(voters.length, "voter")}, and a majority is ${majority(voters)}.`,
    silent.length ? `${silent.join(", ")} ${silent.length === 1 ? "does" : "do"} not respond.` : "",
    left < 0 ? "Too few voters respond for a majority." : left === 0 ? "If one more voter fails, the service stops."
      : `The service survives the loss of ${plural(left, silent.length ? "more voter" : "voter")}.`,
  ].filter(Boolean).join(" ");
}

export function withVoter(group, id) {
  return { ...group, voters: [...new Set([...group.voters, id])], responding: [...group.responding, id] };
}

export function without(group, id) {
  return { ...group, voters: group.voters.filter((each) => each !== id) };
}
