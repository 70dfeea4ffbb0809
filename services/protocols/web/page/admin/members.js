// Lists the members of the groups, and adds or removes one.

import { html } from "../../vendor/htm-preact/standalone.module.js";
import { spare, tolerance, withVoter, without } from "../cluster/quorum.js";
import { leaderOf, takesNoPart, unreadyOf } from "../cluster/view.js";
import { TITLES } from "../connection/site.js";
import { Action } from "../shared/action.js";
import { Tag } from "../shared/components.js";
import { explain } from "../shared/error_messages.js";
import { Status, useScope } from "../shared/scope.js";

/** A node needs up to 8 seconds for a change. This time is added to the usual timeout of a request. */
const CHANGE_WAIT_SECONDS = 5;
/** Labels for the request fields in error messages. */
const FIELDS = { "`add.id`": "The node id", "`add.address`": "The address" };

/** Groups that run on the same nodes share a card, because a node joins or leaves all of them. */
export function Members({ site }) {
  const groups = site.groups.map((name) => groupOf(site, name)).filter(Boolean);
  const cards = Object.entries(Object.groupBy(groups, ({ hosted }) => hosted));
  return cards.map(([hosted, together]) => html`<${Card} key=${hosted} site=${site} groups=${together} />`);
}

/** Returns a group as its leader sees it, or else as another node does. Returns null if no node has reported it. */
function groupOf(site, name) {
  const leader = leaderOf(site, name);
  const known = site.reporting(name);
  const node = known.find(({ id, stream }) => stream && id === leader) ?? known.find(({ stream }) => stream) ?? known[0];
  if (!node) return null;
  const { voters, learners, connected } = node.status.groups[name];
  // The page may have no route to a member that the other nodes reach.
  const isReached = (id) => site.nodes.get(id)?.stream || (node.stream && connected.includes(id));
  const responding = [...voters, ...learners].filter((id) => isReached(id) && !takesNoPart(site.nodes.get(id), name));
  const unready = unreadyOf(site, name);
  const isDown = !leader || voters.every((id) => !responding.includes(id) || unready.includes(id));
  return { name, leader, voters, learners, responding, unready, isDown, addresses: node.status.members, hosted: node.groups.join() };
}

function Card({ site, groups }) {
  const scope = useScope();
  const ids = [...new Set(groups.flatMap(({ voters, learners }) => [...voters, ...learners]))].sort();
  const heading = `members-${groups[0].name}`;
  return html`<section class="card" aria-labelledby=${heading}>
    <div class="title">
      <h2 id=${heading}>${titleOf(groups)}</h2>
      <p>${describe(groups, tolerance)}</p>
      ${site.may("cluster") ? html`<span class="end"><${Add} groups=${groups} scope=${scope} /></span>` : null}
    </div>
    <${Status} scope=${scope} />
    <table class="members stacked">
      <thead><tr><th scope="col">Member</th><th scope="col">Address</th>
        ${groups.map(({ name }) => html`<th scope="col">${groups.length > 1 ? TITLES[name] : "Role"}</th>`)}<td></td></tr></thead>
      <tbody>${ids.map((id) => html`<tr key=${id}>
        <th scope="row">${id}${groups.some(({ responding }) => responding.includes(id)) || site.nodes.get(id)?.isAsked ? null
          : html` <${Tag} kind="gone">does not respond<//>`}${
          groups.some(({ unready }) => unready.includes(id)) ? html` <${Tag} kind="waiting">is not ready<//>` : null}</th>
        <td class="wide"><span class="name">${groups.map(({ addresses }) => addresses[id]).find(Boolean) ?? "–"}</span></td>
        ${groups.map((group) => html`<td data-name=${groups.length > 1 ? TITLES[group.name] : null}><${Role} group=${group} id=${id} /></td>`)}
        <td class="action">${site.may("cluster") ? html`<${Remove} id=${id} scope=${scope}
          groups=${groups.filter(({ voters, learners }) => [...voters, ...learners].includes(id))} />` : null}</td>
      </tr>`)}</tbody>
    </table>
  </section>`;
}

function Role({ group: { leader, voters, learners }, id }) {
  if (id === leader) return html`<${Tag} kind="leader">leader<//>`;
  if (learners.includes(id)) return html`<${Tag} kind="waiting">learner<//>`;
  return voters.includes(id) ? html`<${Tag} kind="follower">voter<//>` : "–";
}

function titleOf(groups) {
  return groups.map(({ name }) => TITLES[name]).join(", ");
}

/** Returns `say(group)` once if it is the same for all groups, and otherwise for each group. */
function describe(groups, say) {
  const texts = Object.entries(Object.groupBy(groups, say));
  return texts.map(([text, those]) => (texts.length > 1 ? `${titleOf(those)}: ${text}` : text)).join(" ");
}

/** Shows the quorum before and after a change. `change` returns the changed group. */
function Effect({ groups, change, when }) {
  const isRisky = groups.some((group) => spare(change(group)) <= 0);
  return html`<p><strong>Now:</strong> ${describe(groups, tolerance)}</p>
    <p class=${isRisky ? "caution" : null}><strong>${when}:</strong> ${describe(groups, (group) => tolerance(change(group)))}</p>`;
}

function Add({ groups, scope }) {
  const plan = (typed, bind) => {
    const [id, address] = [typed.id.trim(), typed.address.trim()];
    const field = (name, label, hint) => html`<label><span>${label}</span>
      <input required spellcheck="false" autocomplete="off" ...${bind(name)} /><span class="quiet">${hint}</span></label>`;
    return {
      title: `Add a member to ${titleOf(groups)}?`,
      yes: "Add member",
      says: html`
        <div class="fields">${field("id", "Node id", "Its MUFAKAT_NODE_ID.")}${field("address", "Address", "HOST:PORT of its client port.")}</div>
        <p>This does not start the node. Start it with the settings of the others and <code>MUFAKAT_JOIN=true</code>, before
          or afterwards. It has no vote until it has caught up.</p>
        <${Effect} groups=${groups} change=${(group) => withVoter(group, id)} when="Once it votes" />
        ${groups.some(({ voters, responding }) => voters.some((each) => !responding.includes(each))) ? html`<p class="caution">
          If a voter is permanently lost, remove it first. It still counts for the majority.</p>` : null}`,
      requests: requestsOf(groups, "add", { id, address }),
      run: async (...sends) => (await changeAll(groups, sends)
        ? `${id} is added. It becomes a voter once it runs and has caught up.` : `${id} is already a member.`),
    };
  };
  return html`<${Action} id="add-member" name="Add a member" scope=${scope} form=${{ id: "", address: "" }} plan=${plan} />`;
}

function Remove({ groups, id, scope }) {
  const voting = groups.filter(({ voters }) => voters.includes(id));
  const isLast = voting.some(({ voters }) => voters.length === 1);
  const plan = () => ({
    title: `Remove ${id} from ${titleOf(groups)}?`,
    yes: `Remove ${id}`,
    says: html`
      ${voting.length ? html`<${Effect} groups=${voting} change=${(group) => without(group, id)} when="Afterwards" />`
        : html`<p>${id} is a learner and has no vote, so the majority does not change.</p>`}
      ${groups.some(({ leader }) => leader === id) ? html`<p>${id} first transfers its leadership. Requests wait briefly.</p>` : null}
      <p>The node is not stopped, and keeps its data. It no longer serves clients.</p>`,
    requests: requestsOf(groups, "remove", { id }),
    run: async (...sends) => `${id} ${await changeAll(groups, sends) ? "is" : "was already"} removed. Stop the node if it still runs.`,
  });
  return html`<${Action} id="remove-member" name="Remove" isDangerous disabled=${isLast} scope=${scope} plan=${plan} />`;
}

function requestsOf(groups, action, member) {
  return groups.map(({ name: group }) => (
    { operation: "admin.change_members", body: { [action]: { ...member, group } }, group, wait: CHANGE_WAIT_SECONDS }));
}

/** Changes one group after another. Returns false if nothing had to change. Rejects with a readable message. */
async function changeAll(groups, sends) {
  const changed = [];
  for (const [index, group] of groups.entries()) {
    try {
      if ((await sends[index]()).changed) changed.push(group);
    } catch (error) {
      const said = explain(error).replace(/^(`add\.\w+`)(:?)/, (_, field, colon) => `${FIELDS[field]}${colon && " is not valid:"}`);
      throw new Error(changed.length ? `Done for ${titleOf(changed)}, but not for ${TITLES[group.name]}. ${said}` : said);
    }
  }
  return changed.length > 0;
}
