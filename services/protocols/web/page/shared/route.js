// Stores the page state in the URL fragment, as in `#/queues?queue=jobs&state=dead`. This makes links shareable and
// lets the browser's back button work.

import { useEffect, useState } from "../../vendor/htm-preact/standalone.module.js";

export function read() {
  const [path, query] = location.hash.replace(/^#\/?/, "").split("?");
  return { view: path || "cluster", asked: Object.fromEntries(new URLSearchParams(query)) };
}

/** Returns the URL of a view. Empty parameters in `asked` are omitted. */
export function to(view, asked = {}) {
  const query = new URLSearchParams(withoutEmpty(asked)).toString();
  return `#/${view}${query ? `?${query}` : ""}`;
}

/** Returns the parameters without undefined, null and empty values. */
export function withoutEmpty(asked) {
  return Object.fromEntries(Object.entries(asked).filter(([, value]) => value !== undefined && value !== null && value !== ""));
}

/** Changes some parameters of the current URL. With `replace`, no browser history entry is added. */
export function change(changes, { replace = false } = {}) {
  const { view, asked } = read();
  const address = to(view, { ...asked, ...changes });
  if (replace) {
    history.replaceState(null, "", address);
    dispatchEvent(new HashChangeEvent("hashchange"));
  } else {
    location.hash = address;
  }
}

export function useRoute() {
  const [route, setRoute] = useState(read);
  useEffect(() => {
    const follow = () => setRoute(read());
    addEventListener("hashchange", follow);
    return () => removeEventListener("hashchange", follow);
  }, []);
  return route;
}
