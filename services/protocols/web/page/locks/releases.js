// The dialogs that release a lock. Both name fencing tokens, so they cannot affect a later holder.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Action } from "../shared/action.js";
import { count, plural } from "../shared/format.js";
import { Name } from "../shared/names.js";

const OWNERS_NAMED_MAX = 10;

/** `lock` is the response of `/lock/status`. */
export function ForceRelease({ scope, name, lock }) {
  const { holders, holder_count: total, queue_length: waiting, highest_token: token } = lock;
  const named = holders.slice(0, OWNERS_NAMED_MAX);
  const plan = () => ({
    says: html`<p><strong><${Name} of=${name} /></strong>${` is taken from ${plural(total, "owner")}. They are not notified and may
        keep working. Their writes can be recognized by their lower fencing token.`}</p>
      <ul>${named.map((each) => html`<li><${Name} of=${each.owner} />, token ${String(each.token)}</li>`)}
        ${total > named.length ? html`<li>${count(total - named.length)} more, with tokens up to ${String(token)}</li>` : null}</ul>
      ${waiting ? html`<p>${plural(waiting, "owner")} ${waiting === 1 ? "waits" : "wait"} for it.</p>` : null}`,
    requests: [{ operation: "lock.force_release", body: { key: name, max_token: token } }],
    refusals: {
      changed: "These holds have ended, and the lock has a new holder. Nothing was released.",
      not_held: "Nobody holds the lock any more. Nothing was released.",
    },
    run: async (send) => `The lock was taken from ${plural((await send()).released_count, "owner")}.`,
  });
  return html`<${Action} id="force-release" name="Force release" isDangerous scope=${scope} plan=${plan} />`;
}

export function Release({ scope, name, holder: { owner, token } }) {
  const plan = () => ({
    says: html`<p><strong><${Name} of=${name} /></strong> is released on behalf of <strong><${Name} of=${owner} /></strong>${
      `, token ${token}. Do this only if your client has stopped. A running client is not notified.`}</p>`,
    requests: [{ operation: "lock.release", body: { key: name, client_id: owner, token } }],
    refusals: { not_held: "This owner's hold has already ended. Nothing was released." },
    run: (send) => send().then(() => `The hold with token ${token} is released.`),
  });
  return html`<${Action} id="release" name="Release" scope=${scope} plan=${plan} />`;
}
