// The address of a view: `#/nodes?cluster=east`. Every control that selects something is a link, so
// the browser's history, a reload and a bookmark keep the selection.

import { make } from "./dom.js";

/** @typedef {Record<string, string | undefined>} Query */

/** @returns {{ name: string, query: Query }} */
export function currentAddress() {
  const [name, ...query] = location.hash.replace(/^#\/?/, "").split("?");
  return { name, query: Object.fromEntries(new URLSearchParams(query.join("?"))) };
}

/**
 * @param {string} view
 * @param {Query} query
 */
export function address(view, query = {}) {
  const search = new URLSearchParams();
  for (const [key, value] of Object.entries(query)) if (value) search.set(key, value);
  return `#/${view}${String(search) && `?${search}`}`;
}

/**
 * A row of links that set one key of the address, and keep the others.
 * @param {string} label
 * @param {{ view: string, query: Query, key: string }} where
 * @param {[value: string | undefined, text: string][]} choices
 */
export function filter(label, { view, query, key }, choices) {
  return make("div", { class: "filter", role: "group", "aria-label": label },
    make("span", { "aria-hidden": "true" }, label),
    ...choices.map(([value, text]) => make("a", {
      href: address(view, { ...query, [key]: value }),
      "aria-current": value === (query[key] || undefined) && "true",
    }, text)));
}

/**
 * @param {string} view
 * @param {Query} query
 * @param {{ name: string }[]} clusters
 */
export function clusterFilter(view, query, clusters) {
  return (clusters.length > 1 || Boolean(query.cluster))
    && filter("Cluster", { view, query, key: "cluster" }, [[undefined, "All"], ...named(clusters)]);
}

/**
 * @param {{ name: string }[]} clusters
 * @returns {[string, string][]}
 */
export function named(clusters) {
  return clusters.map(({ name }) => [name, name]);
}
