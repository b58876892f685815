// The timeline of events, and its digests on the overview. Events name no keys and no callers.

import { address } from "./address.js";
import { make, marked, quiet } from "./dom.js";
import { localTimes, moment, roughSeconds } from "./format.js";

/** @import { ClusterEvent } from "./api.js" */

/** The name of each kind. `state` stands for the events that have none. */
export const KINDS = {
  takeover: "Takeover",
  lease: "Lease",
  operator: "Operator",
  client: "Client",
  state: "State change",
};
const DAY_SECONDS = 86400;
const RECENT_MAX = 12;

/**
 * Keeps the newest of equal state changes, with their number. An event with a kind is a record of
 * its own.
 * @param {ClusterEvent[]} events newest first
 */
function folded(events) {
  /** @type {Map<string | number, ClusterEvent & { times: number }>} */
  const lines = new Map();
  events.forEach((event, n) => {
    const key = event.kind ? n : JSON.stringify([event.cluster, event.text]);
    const newest = lines.get(key) ?? { ...event, times: 0 };
    lines.set(key, { ...newest, times: newest.times + 1 });
  });
  return [...lines.values()];
}

/** @param {number} at */
const time = (at) => make("time", { datetime: new Date(at * 1000).toISOString() }, moment(at));

/** @param {ClusterEvent & { times: number }} event */
function sentence({ level, text, kind, result, times }) {
  return make("span", { class: "event", "data-level": level },
    kind && make("span", { class: "tag" }, KINDS[kind] ?? kind), kind && " ",
    ...marked(localTimes(text)),
    result && quiet(` Result: ${result}`),
    times > 1 && quiet(` ${times}\u00a0times`));
}

/**
 * @param {ClusterEvent[]} events
 * @param {string} none the text if there is no event
 */
export function eventRows(events, none) {
  if (events.length === 0) return [make("li", { class: "none" }, none)];
  return folded(events).map((event) => make("li", { "data-kind": event.kind },
    time(event.at), quiet(event.cluster), sentence(event)));
}

/**
 * A card for the latest takeover, hidden unless there was one in the last day.
 * @param {ClusterEvent[]} events newest first
 * @param {number} nowMs PD's clock
 */
export function latestTakeover(events, nowMs) {
  const age = (/** @type {ClusterEvent} */ { at }) => Math.max(nowMs / 1000 - at, 0);
  const event = events.find((it) => it.kind === "takeover" && age(it) <= DAY_SECONDS);
  const attributes = { id: "takeover", class: "card digest", "aria-label": "Latest takeover" };
  if (!event) return make("section", { ...attributes, hidden: true });
  return make("section", attributes,
    make("header", {},
      make("h2", {}, "Takeover", quiet(` ${roughSeconds(age(event))} ago`)),
      make("a", { href: address("events", { kind: "takeover" }) }, "All takeovers")),
    make("p", { class: "clamped" }, ...marked(localTimes(event.text)),
      event.result && quiet(` Result: ${event.result}`)));
}

/**
 * The style sheet shows as many of them as the overview has room for.
 * @param {ClusterEvent[] | null} events
 * @param {boolean} withCluster
 */
export function recentEvents(events, withCluster) {
  const lines = folded(events ?? []).slice(0, RECENT_MAX).map((event) => make("li", {},
    make("p", { class: "detail" }, time(event.at), withCluster && ` ${event.cluster}`),
    make("p", { class: "clamped" }, sentence(event))));
  return make("section", { id: "recent", class: "card digest", "aria-label": "Recent events" },
    make("header", {},
      make("h2", {}, "Recent events"), make("a", { href: address("events") }, "All events")),
    make("ol", {}, ...lines, events?.length === 0 && make("li", {}, quiet("No events yet."))));
}
