// The table of all namespaces, and that of one namespace's copies in the clusters.

import { address } from "./address.js";
import { currentStatus } from "./clusters.js";
import { badge, make, quiet, table } from "./dom.js";
import { UNKNOWN, bytes, byName, count, seconds } from "./format.js";
import { groupsOf } from "./groups.js";

/** @import { Cluster, Namespace, Overview, Status } from "./api.js" */

/** @typedef {ReturnType<typeof copy>} Copy */

const LEVELS = ["ok", "unknown", "warn", "bad"];
/** Clusters in the same state are counted instead of named, if there are more than this. */
const NAMED_MAX = 3;

/**
 * @param {Namespace} namespace
 * @param {Status} status
 */
function options({ id, name, replicas, synced, options: set }, { map, facts }) {
  const { routing, expiration, colocated, publish } = set ?? {};
  const prefix = typeof routing === "object" && routing.prefix;
  const [policy, placement] = [facts?.failover?.[name], map.placement?.namespaces?.[name]];
  const split = map.namespaces.find((it) => it.split?.target === id);
  return [
    count(replicas, "replica"),
    synced ? "synced" : "not synced",
    colocated && "colocated",
    publish === "mesh" && "publish mesh",
    prefix && `routed by ${count(prefix.parts, "part")} up to "${prefix.delimiter}"`,
    expiration === "local" && "local expiration",
    placement?.datacenters && `only in ${placement.datacenters.join(" and ")}`,
    placement?.leader_datacenter && `leaders in ${placement.leader_datacenter}`,
    policy?.automatic && "automatic failover",
    policy?.automatic && !policy.waits && `loses at most ${seconds(policy.max_loss_ms / 1000)}`,
    policy?.waits && "waits for 1 region",
    policy?.strict && "strict",
    split && `being split into ${split.partitions}`,
  ].filter((text) => typeof text === "string");
}

/**
 * What one cluster has of a namespace.
 * @param {Cluster} cluster
 * @param {Status} status
 * @param {Namespace} namespace
 */
function copy(cluster, status, namespace) {
  const { name } = namespace;
  const groups = new Set(groupsOf(status, name).map((group) => group.id));
  const home = status.health?.homes?.find((it) => it.namespace === name);
  const size = status.facts?.namespace_sizes?.find((it) => it.namespace === name);
  const state = home?.state ?? "open";
  /** @type {[applies: boolean | undefined, level: string, word: string][]} The worst first. */
  const states = [
    [cluster.leaderless.some((group) => groups.has(group)), "bad", "lacks a leader"],
    [status.facts?.lost_leases?.some((it) => it.namespace === name), "bad", "no lease"],
    [status.facts?.unconfirmed?.includes(name), "bad", "refuses writes"],
    [size?.exceeded, "bad", "over its limit"],
    [namespace.from_peers, "warn", "loading"],
    [!["open", "read-only"].includes(state), "warn", state],
  ];
  const [, level, word] = states.find(([applies]) => applies) ?? [true, "ok", state];
  return {
    name, level, word, size, cluster: cluster.name, home: home?.name,
    groups: groups.size, options: options(namespace, status),
  };
}

/**
 * The copies in the clusters that answer. The staging namespace of a split is not one.
 * @param {Overview} overview
 * @param {string} [name] of the only namespace that is wanted
 */
function copies({ clusters }, name) {
  return clusters.flatMap((cluster) => {
    const status = currentStatus(cluster);
    if (!status) return [];
    return status.map.namespaces.filter((it) => !it.split && (!name || it.name === name))
      .map((namespace) => copy(cluster, status, namespace));
  });
}

/** @param {Copy[]} all */
function homeCell(all) {
  const homes = [...new Set(all.flatMap((it) => it.home ?? []))];
  if (homes.length > 1) return badge("warn", homes.join(" or "));
  return homes[0] ?? quiet("none");
}

/** @param {Copy["size"]} size */
function sizeCell(size) {
  if (!size) return quiet(UNKNOWN);
  const { bytes: used, max_bytes: limit, unreported_groups: unreported } = size;
  return [unreported > 0 && "≥ ", bytes(used), limit !== null && quiet(` of ${bytes(limit)}`)];
}

/**
 * The copy that is nearest to its limit, or else the largest.
 * @param {Copy[]} all
 */
function fullest(all) {
  const sizes = all.flatMap((it) => it.size ?? []);
  const share = (/** @type {typeof sizes[0]} */ it) => it.bytes / (it.max_bytes ?? Infinity);
  return sizes.sort((a, b) => share(b) - share(a) || b.bytes - a.bytes)[0];
}

/**
 * @param {Copy[]} all
 * @param {boolean} withClusters
 */
function stateCell(all, withClusters) {
  const rank = (/** @type {Copy} */ it) =>
    LEVELS.indexOf(it.level) * 2 + Number(it.word === "open");
  const sorted = [...all].sort((a, b) => rank(b) - rank(a));
  return [...new Map(sorted.map((it) => [it.word, it.level]))].map(([word, level]) => {
    const alike = all.filter((it) => it.word === word).map((it) => it.cluster);
    const where = alike.length > NAMED_MAX ? count(alike.length, "cluster") : alike.join(", ");
    return make("p", {}, badge(level, word), withClusters && quiet(` in ${where}`));
  });
}

/** @param {Copy[]} all */
function optionCell([first, ...others]) {
  const differ = others.some((it) => String(it.options) !== String(first.options));
  return make("p", { class: "wraps" },
    first.options.join(", "), differ && quiet(` (in ${first.cluster}; others differ)`));
}

/** @param {Overview} overview */
function silent({ clusters }) {
  const names = clusters.filter((it) => !currentStatus(it)).map((it) => it.name);
  return names.length > 0
    && make("p", { class: "detail" }, `The copies in ${names.join(", ")} are unknown.`);
}

/** @param {Overview} overview */
export function namespaceTable(overview) {
  /** @type {Map<string, Copy[]>} */
  const all = new Map();
  for (const one of copies(overview)) all.set(one.name, [...(all.get(one.name) ?? []), one]);
  if (all.size === 0) return [];
  const rows = [...all].sort(([a], [b]) => byName(a, b)).map(([name, its]) => [
    make("a", { href: address("namespaces", { name }) }, name),
    homeCell(its),
    stateCell(its, overview.clusters.length > 1),
    sizeCell(fullest(its)),
    String(its[0].groups),
    optionCell(its),
  ]);
  const titles = ["Namespace", "Home", "State", "#Size", "#Groups", "Options"];
  return [table("Namespaces", titles, rows), silent(overview)];
}

/**
 * @param {Overview} overview
 * @param {string} name
 */
export function copyTable(overview, name) {
  const rows = copies(overview, name).map((it) => [
    it.cluster, homeCell([it]), stateCell([it], false), sizeCell(it.size),
    String(it.groups), optionCell([it]),
  ]);
  const titles = ["Cluster", "Home", "State", "#Size", "#Groups", "Options"];
  return rows.length > 0 ? [table(`Copies of ${name}`, titles, rows), silent(overview)] : [];
}
