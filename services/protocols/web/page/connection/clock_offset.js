// Estimates the offset between the browser's clock and a node's clock.
//
// A node reads its clock between the request and the response, so each round trip gives a lower and an upper bound
// of the offset. The fastest request and the fastest response give the tightest bounds.

/** Nodes and browsers round their times to milliseconds. */
const ROUNDING_MS = 1;

export class ClockOffset {
  #least = -Infinity;
  #most = Infinity;
  /** Milliseconds by which the browser's clock is ahead of the node's. */
  ms = 0;

  /** Adds a round trip. `nodeTime` is the time in the response. All times are in milliseconds since 1970. */
  add(sentAt, nodeTime, receivedAt) {
    const [least, most] = [sentAt - nodeTime - ROUNDING_MS, receivedAt - nodeTime + ROUNDING_MS];
    // If the bounds contradict the earlier ones, a clock was set or has drifted.
    const hasMoved = least > this.#most || most < this.#least;
    this.#least = hasMoved ? least : Math.max(least, this.#least);
    this.#most = hasMoved ? most : Math.min(most, this.#most);
    this.ms = (this.#least + this.#most) / 2;
  }
}
