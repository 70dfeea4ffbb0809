// Client for the stream: concurrent requests to a node over one WebSocket (docs/reference/http-api.md, "The stream").

import { parse, stringify } from "./json.js";
import { checkPermitted } from "./reads.js";

/** Number of events that a node may send before the page grants more credit. */
const CREDIT = 200;
/** Default timeout of a request. */
const ANSWER_MS_MAX = 5000;
const CONNECT_MS_MAX = 3000;

/** An error response. `status` and `reason` are the same as over HTTP, and the message is the `detail` field. */
export class Refused extends Error {
  constructor(status, body) {
    super(body?.detail ?? (body?.reason ? `The request was refused: ${body.reason.replaceAll("_", " ")}.` : `The node answered ${status}.`));
    this.status = status;
    this.reason = body?.reason;
    this.body = body;
  }
}

/** The stream closed or never opened. The outcome of the request is unknown. */
export class Lost extends Error {}

export class Stream {
  #socket;
  #asked = new Map();
  #last = 0;
  #end;
  /** Resolves to the node's first frame. Rejects with `Lost`. */
  greeting;
  /** Resolves when the stream ends for any reason. */
  ended;

  constructor(url, token) {
    // `mufakat.page` keeps the page's polling out of the request rates.
    const protocols = ["mufakat", "mufakat.page", ...token ? [`mufakat.token.${base64url(token)}`] : []];
    this.#socket = new WebSocket(url, protocols);
    const greeted = Promise.withResolvers();
    const ended = Promise.withResolvers();
    this.greeting = greeted.promise;
    this.ended = ended.promise;
    this.greeting.catch(() => {});
    this.#asked.set(0, { event: greeted.resolve, fail: greeted.reject });
    const timer = setTimeout(() => this.close(), CONNECT_MS_MAX);
    this.greeting.then(() => clearTimeout(timer), () => clearTimeout(timer));
    this.#socket.onmessage = ({ data }) => parse(data).forEach((answer) => this.#take(answer));
    this.#end = this.#socket.onclose = () => {
      greeted.reject(new Lost("The node cannot be reached."));
      this.#asked.forEach(({ fail }) => fail?.(new Lost("The connection was lost.")));
      this.#asked.clear();
      ended.resolve();
    };
  }

  get isOpen() {
    return this.#socket.readyState === WebSocket.OPEN;
  }

  /** Closes immediately, because a frozen node would never complete the closing handshake. */
  close() {
    this.#socket.close();
    this.#end();
  }

  /** Sends a request and returns the response. Rejects with `Refused` or `Lost`. A change needs the `permit`. */
  ask(operation, body = {}, { key, wait = 0, within = ANSWER_MS_MAX, permit } = {}) {
    checkPermitted(operation, body, permit);
    const { promise, resolve, reject } = Promise.withResolvers();
    const id = this.#send(operation, body, key ? { idempotency_key: key } : {}, { done: resolve, fail: reject });
    const timer = setTimeout(() => {
      this.#send("$cancel", { of: id }, {}, {});
      reject(new Lost("The node did not answer in time."));
    }, within + wait * 1000);
    return promise.finally(() => clearTimeout(timer));
  }

  /**
   * Calls `tell(event, data)` for each event, and returns a function that unsubscribes. When the events end, calls
   * `end` with an error or with no argument.
   */
  follow(operation, body, tell, end) {
    checkPermitted(operation, body);
    let handled = 0;
    const event = ({ event: name, data }) => {
      tell(name, data);
      handled += 1;
      if (handled >= CREDIT / 2) {
        this.#send("$credit", { of: id, count: handled }, {}, {});
        handled = 0;
      }
    };
    const id = this.#send(operation, body, { credit: CREDIT }, { event, done: () => end(), fail: end });
    return () => {
      if (this.#asked.delete(id)) this.#send("$cancel", { of: id }, {}, {});
    };
  }

  #send(operation, body, options, answered) {
    const id = (this.#last += 1);
    if (!this.isOpen) {
      answered.fail?.(new Lost("There is no connection."));
      return id;
    }
    this.#asked.set(id, answered);
    this.#socket.send(stringify([[id, operation, body, options]]));
    return id;
  }

  #take([id, status, body]) {
    const asked = this.#asked.get(id);
    if (status === 100) {
      asked?.event?.(body);
      return;
    }
    this.#asked.delete(id);
    if (status === 200) asked?.done?.(body);
    else asked?.fail?.(new Refused(status, body));
  }
}

function base64url(text) {
  const bytes = String.fromCharCode(...new TextEncoder().encode(text));
  return btoa(bytes).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}
