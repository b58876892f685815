// What the diagram says of each region, of the datacenters of a lone cluster, and of the witness.

import { address } from "./address.js";
import { clusterBadge, currentStatus } from "./clusters.js";
import { badge } from "./dom.js";
import { vote } from "./failover.js";
import { count, namespaceNames, number } from "./format.js";

/** @import { Cluster, Member, Overview } from "./api.js" */

/**
 * @typedef {object} Region
 * @property {string} name
 * @property {string} [href]
 * @property {boolean} [isHere]
 * @property {HTMLElement} state a badge
 * @property {string} [load]
 * @property {string} [homes] the namespaces whose home it is
 * @property {string} [note]
 */

/** @param {Member[]} nodes */
function nodesUp(nodes) {
  const [up, all] = [nodes.filter((node) => node.alive).length, count(nodes.length, "node")];
  return up === nodes.length ? all : `${up} of ${all} up`;
}

/**
 * A cluster's own word counts, so that two open homes both show. For one that does not answer, it
 * is that of the first cluster that does.
 * @param {Cluster} cluster
 * @param {Overview} overview
 */
function homes(cluster, { clusters }) {
  const own = currentStatus(cluster);
  const reporter = own ?? clusters.map(currentStatus).find(Boolean);
  const all = (reporter?.health?.homes ?? []).filter(({ name }) => name === cluster.name);
  const pending = own && all.find(({ state }) => state !== "open");
  return namespaceNames(all.map((it) => it.namespace)) + (pending ? ` (${pending.state})` : "");
}

/**
 * @param {Overview} overview
 * @returns {Region[]}
 */
export function regions(overview) {
  return overview.clusters.map((cluster) => {
    const { name } = cluster;
    const status = currentStatus(cluster);
    const stake = overview.stakes.find((it) => it.kind === "cluster" && it.name === name);
    const outdated = stake?.kind === "cluster" && stake.outdated;
    const rate = overview.current[name]?.commands_per_second;
    const slow = status?.map.nodes
      .filter((it) => it.alive && status.facts?.vitals?.[it.name]?.slow);
    const load = status && [
      nodesUp(status.map.nodes) + (slow?.length ? `, ${slow.length} slow` : ""),
      rate !== undefined && `${number(rate)} commands/s`,
    ];
    return {
      name,
      href: address("nodes", { cluster: name }),
      isHere: cluster.here && overview.clusters.length > 1,
      state: !status && cluster.asked ? badge("bad", "no answer") : clusterBadge(cluster),
      load: load?.filter(Boolean).join(" · "),
      homes: homes(cluster, overview),
      note: outdated ? `It ${outdated}.` : undefined,
    };
  });
}

/**
 * None unless the cluster is stretched.
 * @param {Cluster} cluster
 * @returns {Region[]}
 */
export function datacenters(cluster) {
  const status = currentStatus(cluster);
  const names = [...new Set(status?.map.nodes.map((node) => node.datacenter))];
  if (!status || names.length < 2) return [];
  return names.map((name) => {
    const nodes = status.map.nodes.filter((node) => node.datacenter === name);
    const up = nodes.filter((node) => node.alive);
    const led = Object.values(cluster.leaders).filter((it) => up.some((node) => node.name === it));
    const rate = up.reduce(
      (sum, node) => sum + (status.health?.usage?.[node.name]?.commands_per_second ?? 0), 0);
    const partly = up.length === nodes.length ? badge("ok", "up") : badge("warn", "partly down");
    return {
      name,
      state: up.length === 0 ? badge("bad", "down") : partly,
      load: `${nodesUp(nodes)} · ${number(rate)} commands/s`,
      note: `Leads ${count(led.length, "group")}.`,
    };
  });
}

/**
 * @param {Overview} overview
 * @returns {Region[]}
 */
export function witnesses({ failover }) {
  const voters = (failover?.namespaces ?? []).flatMap((one) => one.voters);
  // Of a witness's votes in several namespaces, a missing one is shown.
  const all = voters.filter((it) => it.witness).sort((a, b) => Number(b.voting) - Number(a.voting));
  return [...new Map(all.map((voter) => [voter.name, voter])).values()].map((voter) =>
    ({ name: voter.name, state: vote(voter), load: "Witness: holds no data" }));
}
