// Polls the nodes for their recorded metrics every few seconds.

import { useEffect, useState } from "../../vendor/htm-preact/standalone.module.js";

const RENEW_MS = 5000;

/** Returns the last `samples` samples of each node, or all samples if `samples` is omitted. */
export function useHistories(site, samples) {
  const [found, setFound] = useState({ histories: {}, problem: null });
  useEffect(() => {
    let timer;
    let isOver = false;
    const ask = async () => {
      let wait = RENEW_MS;
      if (!document.hidden && !site.isFrozen) {
        const nodes = [...site.nodes.values()].filter(({ stream }) => stream);
        const told = await Promise.allSettled(nodes.map(({ stream }) => stream.ask("node.history", samples ? { samples } : {})));
        if (isOver) return;
        const histories = Object.fromEntries(told.map(({ value }, index) => [nodes[index].id, value]));
        const problem = nodes.length && told.every(({ reason }) => reason) ? told[0].reason : null;
        setFound((before) => ({ histories: { ...before.histories, ...histories }, problem }));
        // Poll sooner while some nodes are not connected, as happens just after the page loads.
        if (nodes.length < site.nodes.size) wait = RENEW_MS / 10;
      }
      timer = setTimeout(ask, wait);
    };
    ask();
    return () => {
      isOver = true;
      clearTimeout(timer);
    };
  }, [site]);
  return found;
}
