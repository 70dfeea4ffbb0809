// Keeps a stream to every node and tracks the status of the nodes.
//
// One node, called `door` in the code, is the proxy for all streams. At first this is the node that served the page.
// If it fails, the page tries every other known address. So one open port is enough, and the page survives the death
// of a node.

import { ClockOffset } from "./clock_offset.js";
import { Lost, Refused, Stream } from "./stream.js";

/** Interval and timeout of the status requests to each node. */
export const LOOK_MS = 1000;
const LOOK_MS_MAX = 1500;
/** Maximum time that a request waits for a reachable node. */
const FIRST_MS_MAX = 2500;
/** After each change, the elections are requested this often, because each round trip improves the clock offset. */
const CLOCK_SAMPLES = 5;
/** Length of each node's role history. */
export const ROLES_SECONDS = 120;

export const GROUPS = ["lock", "queue", "cache"];
export const TITLES = { lock: "Locks", queue: "Queues", cache: "Cache" };

class Node {
  constructor(id) {
    this.id = id;
    /** Null while the node is unreachable. */
    this.stream = null;
    /** True if an attempt to reach the node failed. */
    this.isGone = false;
    /** The number of streams to the node that have failed or ended. */
    this.failures = 0;
    this.groups = [];
    /** The last response of `/status`. It is kept while the node is unreachable. */
    this.status = null;
    /** The time at which `status` arrived, in milliseconds since 1970. */
    this.statusAt = 0;
    /** Role history by group, oldest first: `{role, from, to}`, in milliseconds since 1970. */
    this.roles = {};
    /** The elections that the node reported, by group. */
    this.elections = {};
    this.clock = new ClockOffset();
    this.clockSamplesLeft = 0;
    this.told = "";
  }

  /** Milliseconds by which this browser's clock is ahead of the node's. */
  get clockAhead() {
    return this.clock.ms;
  }

  /** True while the page is still waiting for the node's status. */
  get isAsked() {
    return !this.isGone && !(this.stream && this.status);
  }

  /** The requested partition as `{active, seconds_left, delay_ms}`. Null if there is none, or the node is unreachable. */
  get partition() {
    return (this.stream && this.status?.partition) ?? null;
  }

  /** False if the node has reported that it cannot serve the group, for example because it was removed. */
  isReady(group) {
    return !this.status?.not_ready[group];
  }
}

export class Site {
  #listeners = new Set();
  #scheduled = false;
  #doors = [streamUrl(document.baseURI)];
  #waiting = [];
  #streams = new Set();
  #isOver = false;
  /** The time at which the proxy node was last lost. */
  #lostAt = 0;

  constructor(token) {
    this.token = token;
    this.nodes = new Map();
    /** The stream to the proxy node, and that node's first frame. */
    this.door = null;
    this.greeting = null;
    /** The error message if no proxy node is connected, and whether a token is needed. */
    this.problem = null;
    this.needsToken = false;
    this.isFrozen = false;
    /** The polled responses on the screen, as `{answeredAt, dueAt}`. A response counts as old from `dueAt` on. */
    this.polls = new Set();
    /** Counts the calls of `refresh`. */
    this.round = 0;
  }

  /** Makes every poll ask again at once, so that the page shows the effect of a change. */
  refresh() {
    this.round += 1;
    this.#changed();
  }

  freeze(isFrozen) {
    this.isFrozen = isFrozen;
    this.#changed();
  }

  start() {
    this.#keepDoor();
  }

  stop() {
    this.#isOver = true;
    this.#streams.forEach((stream) => stream.close());
    this.#waiting.splice(0).forEach((go) => go());
  }

  /** Calls `listen` after every change. Returns a function that unsubscribes. */
  subscribe(listen) {
    this.#listeners.add(listen);
    return () => this.#listeners.delete(listen);
  }

  /** The HTTP address of the proxy node, for links and code examples. */
  get address() {
    return new URL(".", (this.doorUrl ?? this.#doors[0]).replace(/^ws/, "http")).href.replace(/\/$/, "");
  }

  /** The role of the access token: `reader`, `client` or `admin`. */
  get role() {
    return this.greeting?.role ?? "admin";
  }

  /** The prefixes of the names that the token may use, or null if it may use all names. */
  get prefixes() {
    return this.greeting?.prefixes ?? null;
  }

  /** `cluster` is the right to the operations of `/admin/`, which a token with prefixes never has. */
  may(right) {
    if (right === "cluster") return this.may("admin") && !this.prefixes;
    const ranks = ["public", "reader", "client", "admin"];
    return ranks.indexOf(this.role) >= ranks.indexOf(right);
  }

  /** Returns the prefixes of the names that begin with `wanted` and that the token may use. */
  narrowed(wanted) {
    if (!this.prefixes || this.prefixes.some((prefix) => wanted.startsWith(prefix))) return [wanted];
    return this.prefixes.filter((prefix) => prefix.startsWith(wanted));
  }

  /** The groups that have a known node. */
  get groups() {
    return GROUPS.filter((group) => this.of(group).length);
  }

  /** The groups that the proxy node names, but of which no node responds. */
  get unreached() {
    const isOpen = (group) => this.of(group).some((node) => !node.isGone);
    // The groups of a node are unknown until it has responded.
    if (!this.door || [...this.nodes.values()].some((node) => node.isAsked && !node.status)) return [];
    return GROUPS.filter((group) => group in this.greeting.site && !isOpen(group));
  }

  /** Returns the nodes of a group, sorted by id. Includes unreached nodes that other nodes report as members. */
  of(group) {
    const nodes = [...this.nodes.values()];
    const told = nodes.map(({ status }) => status?.groups[group]).filter(Boolean);
    const members = new Set(told.flatMap(({ voters, learners }) => [...voters, ...learners]));
    const found = nodes.filter((node) => node.groups.includes(group) || (!node.status && members.has(node.id)));
    return found.sort((a, b) => (a.id < b.id ? -1 : 1));
  }

  /** Returns the connected nodes of a group, ready members first. A partitioned node stays ready for a moment. */
  connected(group) {
    const rank = (node) => node.isReady(group) + 2 * this.#isMember(node, group)
      - 4 * Boolean(node.partition?.active);
    return this.of(group).filter(({ stream }) => stream).sort((a, b) => rank(b) - rank(a));
  }

  /** Returns the nodes that have reported the state of a group, the one with the latest log first. */
  reporting(group) {
    const later = (a, b) => b.term - a.term || b.last_index - a.last_index;
    return this.of(group).filter(({ status }) => status?.groups[group]).sort((a, b) => later(a.status.groups[group], b.status.groups[group]));
  }

  /**
   * Runs an operation on `node`, or on any node of `group`, which defaults to the operation's group. All attempts of
   * a write use the same idempotency key, so it is applied only once. Rejects with `Refused` or `Lost`.
   */
  ask(operation, body = {}, { node, wait, group = operation.split(".")[0], key = randomKey(), permit } = {}) {
    return this.atAnyNode(group, ({ stream }) => stream.ask(operation, body, { key, wait, permit }), node);
  }

  /**
   * Calls `attempt` with one node of the group after another, until it succeeds or another node would not help. The
   * error has `mayHaveRun` if the outcome of any attempt is unknown.
   */
  async atAnyNode(group, attempt, node) {
    let problem = new Lost(node ? `${node} cannot be reached.` : `No node of the group ${group} can be reached.`);
    for (const each of await this.#able(group, node)) {
      try {
        return await attempt(each);
      } catch (error) {
        error.mayHaveRun = problem.mayHaveRun || error instanceof Lost || error.reason === "outcome_unknown";
        // A 400 or 404 is also retried, because during an upgrade another node may support the field or operation.
        const isElsewhere = error instanceof Lost || [400, 404, 503, 504].includes(error.status);
        if (!isElsewhere) throw error;
        // An old node's 404 must not hide the error of a node that knows the operation.
        if (error.status !== 404 || !(problem instanceof Refused)) problem = error;
      }
    }
    throw problem;
  }

  /** Opens a further stream to a node, for a transfer that would delay the status requests. The caller closes it. */
  async connect(node) {
    const [stream] = await this.#open(this.#urlOf(node));
    return stream;
  }

  #urlOf(node) {
    const via = this.#viaOf(node);
    return `${this.doorUrl}?${new URLSearchParams({ node: node.id, ...(via && { via: via.id }) })}`;
  }

  /** The proxy node does not know a member that was added to another group. Returns a node that can relay to it. */
  #viaOf(node) {
    if (this.greeting.nodes.includes(node.id)) return undefined;
    const able = this.greeting.nodes.map((id) => this.nodes.get(id)).filter((each) => each?.stream && each.status?.members[node.id]);
    return able.find(({ id }) => id === this.greeting.node) ?? able[node.failures % able.length];
  }

  /** Returns the nodes to try, the best first. Waits for the first connection if the page has just loaded. */
  async #able(group, node) {
    for (let left = FIRST_MS_MAX; left > 0; left -= FIRST_MS_MAX / 50) {
      const found = node ? [this.nodes.get(node)].filter((each) => each?.stream) : this.connected(group);
      if (found.length) return found;
      await pause(FIRST_MS_MAX / 50);
    }
    return [];
  }

  /** A removed node needs some seconds to notice that, and delays requests meanwhile. So the latest log decides. */
  #isMember({ id }, group) {
    const latest = this.reporting(group)[0]?.status.groups[group];
    return !latest || [...latest.voters, ...latest.learners].includes(id);
  }

  #changed() {
    if (this.#scheduled) return;
    this.#scheduled = true;
    requestAnimationFrame(() => {
      this.#scheduled = false;
      this.#listeners.forEach((listen) => listen());
    });
  }

  /** Opens a stream and returns it with its first frame. Rejects with `Refused` or `Lost`. */
  async #open(url) {
    if (this.#isOver) throw new Lost("The page was closed.");
    const stream = new Stream(url, this.token);
    this.#streams.add(stream);
    stream.ended.then(() => this.#streams.delete(stream));
    return [stream, await stream.greeting];
  }

  // The proxy node

  async #keepDoor() {
    for (let tried = 0; !this.#isOver; tried += 1) {
      const url = this.#doors[tried % this.#doors.length];
      try {
        const [stream, greeting] = await this.#open(url);
        // An advertised address may lead to another cluster on the browser's own machine.
        const [ours, theirs] = [this.greeting?.cluster, greeting.cluster];
        if (url !== this.#doors[0] && ours && theirs && ours !== theirs) {
          stream.close();
          throw new Lost(`${url} belongs to another cluster.`);
        }
        this.#enter(url, stream, greeting);
        await this.#watchDoor(stream);
      } catch {
        if (!this.door && tried % this.#doors.length === 0) await this.#findProblem();
        if (this.needsToken) return;
      }
      if (this.door) {
        this.door.close();
        this.door = null;
        this.#lostAt = Date.now();
        this.#changed();
        // All streams through the proxy are dead, even if they were not closed.
        this.nodes.forEach((node) => {
          node.stream?.close();
          node.isGone = node.id === this.greeting.node;
        });
      }
      await pause(LOOK_MS / 10);
    }
  }

  #enter(url, stream, greeting) {
    this.door = stream;
    this.doorUrl = url;
    this.greeting = greeting;
    this.problem = null;
    // A page that was loaded over HTTPS can open only secure WebSockets.
    const scheme = location.protocol === "https:" ? "wss" : "ws";
    const others = Object.values(greeting.site).flat().map((address) => `${scheme}://${address}/stream`);
    this.#doors = [...new Set([this.#doors[0], ...others])];
    greeting.nodes.forEach((id) => this.#add(id));
    this.#waiting.splice(0).forEach((go) => go());
    this.#changed();
  }

  /** Rejects when the proxy node stops responding. A frozen or partitioned node does not close its connections. */
  async #watchDoor(stream) {
    while (stream.isOpen) {
      if (!document.hidden) await stream.ask("node.livez", {}, { within: LOOK_MS_MAX });
      await Promise.race([pause(LOOK_MS), stream.ended]);
    }
  }

  /** Browsers hide the reason why a WebSocket failed to open, so this finds the reason with an HTTP request. */
  async #findProblem() {
    const headers = this.token ? { Authorization: `Bearer ${this.token}` } : {};
    try {
      const response = await fetch("status", { headers });
      const body = await response.json().catch(() => null);
      this.needsToken = response.status === 401;
      this.problem = response.ok
        ? "This node answers, but its WebSocket cannot be opened. A proxy must allow WebSockets and keep the Host header unchanged."
        : (body?.detail ?? `The node answered ${response.status}.`);
    } catch {
      this.problem = "This node does not answer. The page keeps trying.";
    }
    this.#changed();
  }

  // The nodes

  #add(id) {
    if (this.nodes.has(id)) return;
    const node = new Node(id);
    this.nodes.set(id, node);
    this.#keepNode(node);
  }

  /** Returns true if the other members of the node's groups no longer list it. */
  #isRemoved(node) {
    // A member that was added but never reached has not named its groups.
    const known = node.groups.length ? node.groups : Object.keys(node.roles);
    // A node that is only in the greeting could belong to any group.
    const named = Object.keys(this.greeting.site);
    const groups = known.length ? known : named.length > this.greeting.groups.length ? named : GROUPS;
    const others = groups.map((group) => this.of(group).filter((each) => each !== node && each.stream && each.status));
    return others.every((those) => those.length && those.every((each) => !(node.id in each.status.members)));
  }

  #forgetRemoved() {
    for (const node of this.nodes.values()) {
      if (node.isGone && this.#isRemoved(node)) this.nodes.delete(node.id);
    }
  }

  async #keepNode(node) {
    while (!this.#isOver && this.nodes.get(node.id) === node) {
      const { door } = this;
      if (!door) {
        await new Promise((go) => this.#waiting.push(go));
        continue;
      }
      try {
        const [stream, greeting] = await this.#open(this.#urlOf(node));
        if (this.nodes.get(node.id) !== node) return stream.close();
        node.stream = stream;
        node.isGone = false;
        node.groups = greeting.groups;
        await this.#look(node);
      } catch {
        // The error is not needed: the node is shown as unreachable.
      }
      // If the node in between has failed, another one can take over before this node counts as unreachable.
      const hasOtherRoute = node.stream && node.status && !this.greeting.nodes.includes(node.id);
      node.stream?.close();
      // A failing proxy node can end this stream before its own. The state of this node is unknown in that case.
      const isGone = node.isGone || await responds(door);
      node.stream = null;
      node.failures += 1;
      if (hasOtherRoute) {
        await pause(LOOK_MS / 10);
        continue;
      }
      if (isGone && this.door) {
        node.isGone = true;
        this.#forgetRemoved();
        this.#note(node, "gone");
      }
      await pause(LOOK_MS);
    }
  }

  /** Polls the status of a node. Rejects when the node stops responding. */
  async #look(node) {
    const { stream } = node;
    while (stream.isOpen && !this.#isOver) {
      if (!this.isFrozen && !document.hidden) {
        node.status = await stream.ask("node.status", {}, { within: LOOK_MS_MAX });
        node.statusAt = Date.now();
        Object.keys(node.status.members).forEach((id) => this.#add(id));
        this.#forgetRemoved();
        await this.#learnElections(node);
        this.#note(node);
      }
      await Promise.race([pause(LOOK_MS), stream.ended]);
    }
  }

  async #learnElections(node) {
    const of = Object.entries(node.status.groups);
    const now = of.map(([group, is]) => `${group} ${is.term} ${is.leader} ${is.elections}`).join();
    const isOpen = Object.values(node.elections).some(
      ({ elections }) => elections.at(-1)?.over === false || elections.at(-1)?.resumed_after_ms === null);
    if (now !== node.told || isOpen) node.clockSamplesLeft = CLOCK_SAMPLES;
    if (!node.clockSamplesLeft) return;
    try {
      const sentAt = Date.now();
      const { groups, now: clock } = await node.stream.ask("node.elections");
      node.elections = groups;
      node.clock.add(sentAt, clock * 1000, Date.now());
      node.clockSamplesLeft -= 1;
      node.told = now;
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
    }
  }

  /** Records the node's current role in each of its groups. */
  #note(node, role) {
    const now = Date.now();
    for (const group of GROUPS.filter((each) => this.of(each).includes(node))) {
      const is = role ?? node.status.groups[group]?.role_name ?? "absent";
      const kept = (node.roles[group] ??= []);
      const seen = kept.at(-1)?.to;
      if (seen <= this.#lostAt || now - seen >= 5 * LOOK_MS) kept.push({ role: "unknown", from: seen, to: now });
      const last = kept.at(-1);
      if (last?.role === is) last.to = now;
      else kept.push({ role: is, from: last ? last.to : since(node, group, now), to: now });
      while (kept[0].to < now - ROLES_SECONDS * 1000) kept.shift();
    }
    this.#changed();
  }
}

function responds(stream) {
  return stream.ask("node.livez", {}, { within: LOOK_MS_MAX }).then(() => true, () => false);
}

/** Estimates when a newly seen node got its role: at the last election or at its start, whichever is later. */
function since(node, group, now) {
  if (!node.status) return now;
  const last = node.elections[group]?.elections.at(-1);
  const elected = last ? last.began_at * 1000 + node.clockAhead + (last.steps.at(-1)?.after_ms ?? 0) : 0;
  const started = now - (node.status.groups[group]?.uptime_s ?? 0) * 1000;
  return Math.max(now - ROLES_SECONDS * 1000, elected, started);
}

function streamUrl(base) {
  const url = new URL("stream", base);
  url.protocol = url.protocol === "https:" ? "wss:" : "ws:";
  url.hash = url.search = "";
  return url.href;
}

export function randomKey() {
  return [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}

export function pause(ms) {
  return new Promise((go) => setTimeout(go, ms));
}
