// Names what a dialog is about, and binds its request to exactly that.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { Name } from "../shared/names.js";

/** The cluster refuses a mark that does not fit its state. */
export const REFUSED_MARK = "The cluster cannot tell which messages this dialog has counted. Nothing was changed. Close the dialog, and try again.";

/** Names a queue, or one of its message groups. */
export function Subject({ queue, group }) {
  return html`${group ? html`the message group <strong><${Name} of=${group} /></strong> in ` : null}<strong><${Name} of=${queue} /></strong>`;
}

/** Returns the parts of a plan that changes settings, but only if they still have the `settings_version` that was shown. */
export function configPlan(body, version, wait = 0) {
  const what = body.group ? "The exception of this group, or its queue," : "The queue or its settings";
  return {
    requests: [{ operation: "queue.config", body: { ...body, if_version: version }, wait }],
    refusals: { changed: `${what} changed after this dialog opened. Nothing was saved. Close the dialog, and check the new state.` },
  };
}
