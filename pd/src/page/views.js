// The five views: what each needs from PD, and the sections that it consists of.

import { address, clusterFilter, filter, named } from "./address.js";
import { clusterCards } from "./clusters.js";
import { conflictViews } from "./conflicts.js";
import { diagram, matrix } from "./diagram.js";
import { make, marked } from "./dom.js";
import { KINDS, eventRows, latestTakeover, recentEvents } from "./events.js";
import { failoverCards } from "./failover.js";
import { groupTables } from "./groups.js";
import { linkCards } from "./links.js";
import { copyTable, namespaceTable } from "./namespaces.js";
import { stakeCards } from "./stakes.js";
import { problemDigest, problemList } from "./summary.js";

/** @import { Query } from "./address.js" */
/** @import { ClusterEvent, Overview } from "./api.js" */
/** @import { Child } from "./dom.js" */
/** @import { Frame } from "./history.js" */

/**
 * @typedef {object} Data
 * @property {Overview} overview
 * @property {Frame} frame
 * @property {Query} query
 * @property {ClusterEvent[] | null} events the answers to the view's queries, once they are here
 */

/**
 * @typedef {object} View
 * @property {string} title
 * @property {boolean} [hasCharts]
 * @property {(query: Query) => string[]} [eventQueries] for `/api/v1/events`
 * @property {(data: Data) => Child[]} render
 */

/** With more links than this, only those of one cluster get cards unless the reader asks. */
const LINK_CARDS_MAX = 12;
const EVENTS_KEPT = 1000;

/**
 * An empty section keeps its place, so that the charts after it are not built again.
 * @param {string} id
 * @param {string} title
 * @param {Child[]} content
 * @param {{ kind?: string, before?: Child[], isTarget?: boolean }} options
 *   `isTarget`: the address points at this section, so the view opens there.
 */
function section(id, title, content, { kind, before = [], isTarget } = {}) {
  const attributes = {
    id: `${id}-section`, "aria-labelledby": `${id}-title`, "data-target": isTarget,
    hidden: content.length === 0,
  };
  return make("section", attributes,
    make("h2", { id: `${id}-title` }, title), ...before,
    make("div", { id, class: kind }, ...content));
}

/**
 * @template T
 * @param {T[]} all
 * @param {string} text
 */
function orElse(all, text) {
  return all.length > 0 ? all : [make("p", { class: "quiet" }, ...marked(text))];
}

/** @param {Data} data */
function overviewView({ overview, events }) {
  return [
    make("div", { class: "beside" },
      latestTakeover(events ?? [], overview.now_ms),
      problemDigest(overview),
      recentEvents(events, overview.clusters.length > 1)),
    diagram(overview),
  ];
}

/** @param {Data} data */
function replicationView({ overview, frame, query }) {
  const { clusters, links } = overview;
  const isLarge = links.length > LINK_CARDS_MAX;
  const cluster = query.cluster || (isLarge ? clusters[0].name : undefined);
  const { peer } = query;
  const shown = links.filter(({ from, to }) =>
    [cluster, peer].every((name) => !name || name === from || name === to));
  const view = "replication";
  const before = clusters.length > 2 ? [
    isLarge && make("div", { class: "card" }, ...matrix(overview)),
    make("div", { class: "filters", "data-target": Boolean(query.cluster) },
      filter("Links of", { view, query: { cluster }, key: "cluster" },
        isLarge ? named(clusters) : [[undefined, "All"], ...named(clusters)]),
      cluster && filter("With", { view, query: { cluster, peer }, key: "peer" },
        [[undefined, "All"], ...named(clusters.filter(({ name }) => name !== cluster))])),
  ] : [];
  const cards = links.length === 0 ? []
    : orElse(linkCards(shown, overview, frame), "There is no such link.");
  const isTarget = before.length === 0 && Boolean(query.cluster);
  return [
    section("stakes", "At stake", orElse(stakeCards(overview), "Unknown."), { kind: "stakes" }),
    section("failover", "Automatic failover", failoverCards(overview), { kind: "columns" }),
    section("links", "Links", cards, { kind: "columns", before, isTarget }),
    section("conflicts", "Conflicts", clusters.length > 1 ? conflictViews(frame) : [],
      { kind: "card" }),
  ];
}

/** @param {Data} data */
function nodesView({ overview, frame, query }) {
  const shown = overview.clusters.filter(({ name }) => !query.cluster || name === query.cluster);
  const cards = orElse(clusterCards(shown, overview, frame), "There is no such cluster.");
  const before = [clusterFilter("nodes", query, overview.clusters)];
  return [section("clusters", "Clusters and their nodes", cards, { kind: "rows", before })];
}

/** @param {Data} data */
function namespacesView({ overview, query: { name } }) {
  const folds = [...document.querySelectorAll("#groups details")];
  const open = folds.map((fold) => fold.hasAttribute("open"));
  const groups = section("groups", "Groups", groupTables(overview.clusters, open, name));
  if (!name) {
    const all = orElse(namespaceTable(overview), "No namespace is known.");
    return [section("namespaces", "Namespaces", all, { kind: "card" }), groups];
  }
  const copies = orElse(copyTable(overview, name), "No cluster that answers has this namespace.");
  const before = [make("p", { class: "filter" },
    make("a", { href: address("namespaces") }, "← All namespaces"))];
  return [section("namespaces", `Namespace ${name}`, copies, { kind: "card", before }), groups];
}

/** @param {Data} data */
function eventsView({ overview, events, query }) {
  const problems = problemList(overview, query.problems === "all");
  const { cluster, kind } = query;
  const shown = events?.filter((event) =>
    (!cluster || event.cluster === cluster) && (!kind || (event.kind ?? "state") === kind));
  const before = [
    make("div", { class: "filters", "data-target": Boolean(cluster || kind) },
      clusterFilter("events", { cluster, kind }, overview.clusters),
      filter("Kind", { view: "events", query: { cluster, kind }, key: "kind" },
        [[undefined, "All"], ...Object.entries(KINDS)])),
    make("p", { class: "detail" }, ...marked(
      "This page has no login, so it names no callers. `flotilla events` shows them.")),
  ];
  const none = cluster || kind ? "No event matches." : "No events yet.";
  return [
    section("problems", problems?.title ?? "", problems?.content ?? [], { kind: "card" }),
    section("timeline", "Events", [
      make("ol", { id: "events", class: "card", "aria-label": "Events, newest first" },
        ...eventRows(shown ?? [], shown ? none : "Loading.")),
    ], { before }),
  ];
}

/** @type {Map<string, View>} By the name in the address. */
export const VIEWS = new Map(Object.entries({
  overview: {
    title: "Overview", render: overviewView,
    eventQueries: () => ["limit=30", "limit=1&kind=takeover"],
  },
  replication: { title: "Replication", render: replicationView, hasCharts: true },
  nodes: { title: "Nodes", render: nodesView, hasCharts: true },
  namespaces: { title: "Namespaces", render: namespacesView },
  events: {
    title: "Events", render: eventsView,
    eventQueries: (/** @type {Query} */ { kind = "" }) => {
      const isKnown = Object.hasOwn(KINDS, kind);
      return [`limit=${EVENTS_KEPT}${isKnown ? `&kind=${kind}` : ""}`];
    },
  },
}));
