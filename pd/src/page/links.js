// A card for each direction of each link.

import { chart } from "./chart.js";
import { badge, fact, make, marked } from "./dom.js";
import {
  UNKNOWN, bytes, count, moment, number, perSecond, roughSeconds, seconds,
} from "./format.js";

/** @import { Cluster, Link, Overview } from "./api.js" */
/** @import { Frame } from "./history.js" */

/** @type {Record<string, [level: string, word: string] | undefined>} */
const STATES = {
  live: ["ok", "live"],
  "catching-up": ["warn", "catching up"],
  merging: ["warn", "full sync"],
  paused: ["warn", "paused"],
  fenced: ["warn", "fenced"],
  disconnected: ["warn", "disconnected"],
  stalled: ["bad", "stalled"],
  parked: ["bad", "parked"],
  refused: ["bad", "refused"],
  "needs-merge": ["bad", "needs a full sync"],
  idle: ["info", "nothing to send"],
  unknown: ["unknown", "unknown"],
};
const MOVING = ["live", "catching-up", "merging"];
/** The time until the backlog limit is highlighted below this. */
const LIMIT_NEAR_SECONDS = 3600;

/**
 * @param {string} state
 * @returns {[level: string, word: string]}
 */
export function stateWords(state) {
  return STATES[state] ?? ["unknown", state];
}

/** @param {string} state */
export function stateBadge(state, suffix = "") {
  const [level, word] = stateWords(state);
  return badge(level, word + suffix);
}

/**
 * Whether the sender's PD has stopped answering, so that the link's figures are old.
 * @param {Link} link
 * @param {Overview} overview
 */
function isStale(link, { clusters }) {
  return clusters.some(({ name, error }) => name === link.from && error !== null);
}

/**
 * @param {Link} link
 * @param {Overview} overview
 */
export function linkState(link, overview) {
  const isIdle = link.standing !== null && link.groups_wanted === 0;
  return isStale(link, overview) ? "unknown" : (link.state ?? (isIdle ? "idle" : "unknown"));
}

/**
 * The earliest safe time of all namespaces that `cluster` reports for `peer`; 0 if it is unknown.
 * @param {Cluster | undefined} cluster
 * @param {Cluster | undefined} peer
 * @param {"received_ms" | "delivered_ms"} direction
 */
function reportedSafeTime(cluster, peer, direction) {
  const times = (cluster?.status?.health?.safe_times ?? []).filter((it) => it.peer === peer?.id);
  return times.length ? Math.min(...times.map((time) => time[direction] ?? 0)) : 0;
}

/**
 * The one figure for a link's lag. PD's headline quotes the same one.
 * @param {Link} link
 * @param {Overview} overview
 */
function currentLag(link, overview) {
  return isStale(link, overview) ? null : link.current_lag_seconds;
}

/**
 * The lag, or else a lower bound of it, or else null.
 * @param {Link} link
 * @param {Overview} overview
 */
export function lagText(link, overview) {
  if (isStale(link, overview)) return null;
  if (link.current_lag_seconds !== null) return seconds(link.current_lag_seconds);
  return link.lag_seconds > 0 ? `≥ ${seconds(link.lag_seconds)}` : null;
}

/**
 * Whether it lags by more than the RPO.
 * @param {Link} link
 * @param {Overview} overview
 */
export function isLate(link, overview) {
  return !isStale(link, overview) && link.lag_seconds > (overview.rpo_seconds ?? Infinity);
}

/**
 * @param {Link} link
 * @param {string} state
 * @param {Overview} overview
 */
function facts(link, state, overview) {
  const [from, to] = [link.from, link.to].map((it) => overview.clusters.find((c) => c.name === it));
  const safe = Math.max(
    reportedSafeTime(to, from, "received_ms"), reportedSafeTime(from, to, "delivered_ms"));
  const isKnown = state !== "unknown";
  const current = (/** @type {string} */ name) =>
    (isKnown ? overview.current[link.from]?.[`${name}@${link.to}`] : undefined);
  const [eta, limit] = [current("catch_up_seconds"), current("backlog_limit_seconds")];
  const lag = currentLag(link, overview);
  // A link that keeps no log for its peer, such as a fenced one, reports 0.
  const backlog = link.backlog_entries;
  const hasBacklog = isKnown && (backlog > 0 || lag === 0 || state === "live");
  const late = isLate(link, overview);
  let pace = MOVING.includes(state) ? "not gaining yet" : "not moving";
  if (eta !== undefined) pace = "at the current pace";
  if (link.merge_done !== null) pace = `full sync ${Math.round(link.merge_done * 100)} % done`;
  if (state === "live") pace = "up to date";
  return make("dl", { class: "facts" },
    fact("Lag", lagText(link, overview) ?? "unknown",
      late ? "beyond the RPO" : isKnown && "oldest pending write", late),
    fact("Safe time", safe ? moment(safe / 1000) : "unknown",
      safe > 0 && `${roughSeconds((overview.now_ms - safe) / 1000)} ago, conservative`),
    fact("Throughput", perSecond(number)(current("writes_per_second")),
      isKnown && `writes, ${perSecond(bytes)(current("bytes_per_second"))}`),
    fact("Backlog", hasBacklog ? number(backlog) : UNKNOWN,
      hasBacklog && `${backlog === 1 ? "entry" : "entries"}, ${bytes(link.backlog_bytes)}`),
    fact("Caught up in", roughSeconds(eta), isKnown && pace),
    fact("Backlog limit in", roughSeconds(limit),
      isKnown && (limit === undefined ? "not in sight" : "then a full sync"),
      limit !== undefined && limit < LIMIT_NEAR_SECONDS));
}

/**
 * @param {Link} link
 * @param {Overview} overview
 * @param {Frame} frame
 * @param {boolean} isOpen whether the further charts are unfolded at first
 */
function charts(link, overview, frame, isOpen) {
  const common = { frame, subject: `${link.from} to ${link.to}` };
  const values = (/** @type {string} */ name) => frame.values(link.from, name, link.to);
  /** @type {(label: string, value: number | null, color: string) => import("./chart.js").Line[]} */
  const reference = (label, value, color) => (value === null ? [] : [
    { label, color, isReference: true, values: frame.times.map(() => value) },
  ]);
  // The sender knows the round trip, and so does the receiver if the sender does not answer.
  const reverse = overview.links.find((it) => it.from === link.to && it.to === link.from);
  const rtt = link.rtt_ms ?? reverse?.rtt_ms ?? null;
  const lag = chart({
    ...common, title: "Lag (log scale)", style: "lag", format: seconds,
    lines: [
      {
        label: "Lag", color: "one", values: values("lag_seconds"),
        current: currentLag(link, overview),
      },
      ...reference("Half round trip", rtt === null ? null : rtt / 2000, "quiet"),
      ...reference("RPO", overview.rpo_seconds, "warn"),
    ],
  });
  const more = [
    chart({
      ...common, title: "Delivery time by stage", style: "stack", format: seconds, least: 0.004,
      empty: "Nothing delivered",
      lines: [
        { label: "Local", color: "one", values: values("stage_local_seconds") },
        { label: "Network", color: "two", values: values("stage_network_seconds") },
        { label: "Remote", color: "three", values: values("stage_remote_seconds") },
      ],
    }),
    chart({
      ...common, title: "Throughput", format: perSecond(number),
      lines: [
        { label: "Writes", color: "one", values: values("writes_per_second") },
        {
          label: "Data", color: "one", values: values("bytes_per_second"),
          legendOnly: perSecond(bytes),
        },
      ],
    }),
    chart({
      ...common, title: "Backlog", format: number,
      lines: [
        { label: "Entries", color: "one", values: values("backlog_entries") },
        { label: "Size", color: "one", values: values("backlog_bytes"), legendOnly: bytes },
      ],
    }),
    chart({
      ...common, title: "Age of the safe time", format: seconds, least: 2,
      lines: [{
        label: `At ${link.to}`, color: "one",
        values: frame.values(link.to, "safe_time_age_seconds", link.from),
      }],
    }),
  ];
  const p99 = currentLag(link, overview) === null ? null : link.lag_p99_seconds;
  return [lag, make("details", { open: isOpen },
    make("summary", {}, "Stages, throughput, backlog and safe time"),
    make("p", { class: "detail" }, `Delivery time, p99 of the last minute: ${seconds(p99)}`),
    make("div", { class: "charts" }, ...more))];
}

/** @param {Link} link */
function comparison({ different_slots: different, undecided_slots: undecided, ...link }) {
  if (different > 0) return badge("bad", `The data differs in ${count(different, "slot")}`);
  if (link.audit_age_seconds === null) return "The data has not been compared yet.";
  const rest = undecided ? `, ${count(undecided, "slot")} undecided` : "";
  return `Data compared ${roughSeconds(link.audit_age_seconds)} ago: no difference${rest}.`;
}

/**
 * @param {Link} link
 * @param {Overview} overview
 * @param {Frame} frame
 * @param {boolean} isOpen
 */
function card(link, overview, frame, isOpen) {
  const state = linkState(link, overview);
  // The lag of the whole link decides whether it is catching up, not the states of its groups.
  const isCounted = !["unknown", "idle", "live", "catching-up"].includes(state);
  const isPartly = isCounted && link.affected < link.groups_wanted;
  const detail = isStale(link, overview) ? `The PD of ${link.from} does not answer.` : link.detail;
  const note = MOVING.includes(state) ? comparison(link) : detail;
  return make("article", { class: "card link", "aria-label": `${link.from} to ${link.to}` },
    make("header", {},
      make("h3", {}, `${link.from} → ${link.to}`),
      link.standing === "returning" && badge("info", `${link.to} is returning`),
      stateBadge(state, isPartly ? ` in ${link.affected} of ${link.groups_wanted} groups` : "")),
    make("p", { class: "detail" }, ...(typeof note === "string" ? marked(note) : [note])),
    ...(state === "idle" ? []
      : [facts(link, state, overview), ...charts(link, overview, frame, isOpen)]));
}

/**
 * Both directions of a link are neighbours, and the links of this cluster come first.
 * @param {Link[]} shown
 * @param {Overview} overview
 * @param {Frame} frame
 */
export function linkCards(shown, overview, frame) {
  const rank = (/** @type {Link} */ { from, to }) => {
    const [a, b] = [from, to].map((name) => overview.clusters.findIndex((it) => it.name === name));
    return (Math.min(a, b) * overview.clusters.length + Math.max(a, b)) * 2 + Number(a > b);
  };
  const links = [...shown].sort((a, b) => rank(a) - rank(b));
  return links.map((link) => card(link, overview, frame, links.length <= 2));
}
