// The table of each cluster's Raft groups.

import { currentStatus } from "./clusters.js";
import { badge, make, quiet, table } from "./dom.js";
import { UNKNOWN, bytes, count, number, seconds } from "./format.js";
import { stateBadge } from "./links.js";

/** @import { Cluster, Group, Status } from "./api.js" */

/** Groups of a cluster that are listed, those with trouble first. */
const ROWS_MAX = 256;

/**
 * The groups that serve a namespace.
 * @param {Status} status
 * @param {string} name
 */
export function groupsOf({ map }, name) {
  const id = map.namespaces.find((namespace) => namespace.name === name)?.id;
  return map.groups.filter((group) => group.namespace === id);
}

/**
 * @param {Cluster} cluster
 * @param {Status} status
 * @param {Group[]} all
 */
function groupTable(cluster, { map, links, health, facts }, all) {
  const loads = new Map(facts?.groups.map((load) => [load.group, load]));
  const reports = new Map(links.map((link) => [`${link.group}/${link.peer}`, link]));
  const lags = new Map(health?.lags.map((lag) => [`${lag.group}/${lag.peer}`, lag.seconds]));
  const down = new Set(map.nodes.filter((node) => !node.alive).map((node) => node.name));
  const stopped = links.filter((link) => link.state !== "live").map((link) => link.group);
  const troubled = new Set([...cluster.leaderless, ...stopped]);
  const rank = (/** @type {Group} */ group) => Number(!troubled.has(group.id));
  const isCut = all.length > ROWS_MAX;
  const groups = isCut ? [...all].sort((a, b) => rank(a) - rank(b)) : all;
  const linkCell = (/** @type {string} */ key) => {
    const [link, lag] = [reports.get(key), lags.get(key) ?? null];
    if (!link) return quiet(UNKNOWN);
    const waiting = link.backlog_entries > 0 && count(link.backlog_entries, "entry", "entries");
    const figures = [lag === null ? "lag unknown" : lag > 0 && seconds(lag), waiting];
    return make("span", { title: link.detail },
      stateBadge(link.state), quiet(` ${figures.filter(Boolean).join(", ")}`));
  };
  const rows = groups.slice(0, ROWS_MAX).map((group) => {
    const leader = cluster.leaders[group.id];
    const preferred = leader !== group.preferred_leader && ` (prefers ${group.preferred_leader})`;
    return [
      String(group.id),
      map.namespaces.find((namespace) => namespace.id === group.namespace)?.name,
      `${group.slots.first}–${group.slots.last}`,
      bytes(loads.get(group.id)?.bytes),
      number(loads.get(group.id)?.commands_per_second),
      leader ? [leader, quiet(preferred)] : badge("bad", "none"),
      group.replicas.map(({ node }) => (down.has(node) ? `${node} (down)` : node)).join(", "),
      group.learners.map((learner) => learner.syncer).join(", ") || quiet(UNKNOWN),
      ...map.peers.map((peer) => linkCell(`${group.id}/${peer.id}`)),
    ];
  });
  const titles = [
    "#Group", "Namespace", "#Slots", "#Size", "#Commands/s", "Leader", "Replicas", "Syncer",
  ];
  const peers = map.peers.map((peer) => `To ${peer.name}`);
  return [
    table(`Groups of ${cluster.name}`, [...titles, ...peers], rows),
    isCut && make("p", { class: "quiet" }, `${ROWS_MAX} are shown, those with problems first.`),
  ];
}

/**
 * A table can be large, so only those in `open` are built. Those of one namespace start open.
 * @param {Cluster[]} clusters
 * @param {boolean[]} open
 * @param {string} [namespace] the only one whose groups are wanted
 */
export function groupTables(clusters, open, namespace) {
  return clusters.map((cluster, n) => {
    const status = currentStatus(cluster);
    const groups = status && (namespace ? groupsOf(status, namespace) : status.map.groups);
    const isOpen = open[n] ?? Boolean(namespace);
    return make("details", { class: "card", open: isOpen },
      make("summary", {}, cluster.name,
        quiet(` ${groups ? count(groups.length, "group") : "unknown"}`)),
      ...(status && groups?.length && isOpen ? groupTable(cluster, status, groups) : []));
  });
}
