// A card for each cluster: its load, its operations, its homes and its members.

import { chart } from "./chart.js";
import { badge, fact, make, marked, quiet } from "./dom.js";
import {
  bytes, count, namespaceNames, number, perSecond, roughSeconds, seconds,
} from "./format.js";
import { memberTables, members } from "./members.js";

/** @import { Cluster, Operation, Overview, Status } from "./api.js" */
/** @import { Frame } from "./history.js" */

/**
 * The last status of a PD that has stopped answering would pass for the present.
 * @param {Cluster} cluster
 */
export function currentStatus({ error, status }) {
  return error ? null : status;
}

/** @param {Cluster} cluster */
export function clusterBadge(cluster) {
  const problems = currentStatus(cluster)?.problems;
  if (!problems) return badge("unknown", "unknown");
  if (problems.length === 0) return badge("ok", "healthy");
  return badge(cluster.leaderless.length ? "bad" : "warn", count(problems.length, "problem"));
}

/** @param {Operation} operation */
function operationRow({ id, kind, node, namespace, group, state, done, total, detail }) {
  const subject = [namespace, group === undefined ? undefined : `of group ${group} to`, node];
  const what = [kind.replaceAll("_", " "), ...subject].filter(Boolean).join(" ");
  const label = `Operation ${id}: ${what}${state === "rolling_back" ? ", rolling back" : ""}`;
  return make("li", {},
    make("span", {}, label),
    make("progress", { value: done, max: Math.max(total, 1), "aria-label": label }),
    quiet(`${done} of ${count(total, "step")}`, detail && `: ${detail}`));
}

/** @param {Status} status */
function activities({ health }) {
  const { operations = [], paused = false } = health?.schedule ?? {};
  const running = operations.filter(({ state }) => ["running", "rolling_back"].includes(state));
  /** @type {Map<string, string[]>} */
  const homes = new Map();
  for (const { namespace, name, state } of health?.homes ?? []) {
    const where = `home \`${name}\`, ${state} here`;
    homes.set(where, [...(homes.get(where) ?? []), namespace]);
  }
  return make("ul", { class: "activities" },
    ...running.map(operationRow),
    running.length === 0 && make("li", {}, quiet("No operation is running.")),
    paused && make("li", {}, badge("warn", "Automatic moves are paused")),
    ...[...homes].map(([where, all]) =>
      make("li", {}, make("span", {}, ...marked(`\`${namespaceNames(all)}\`: ${where}`)))));
}

/**
 * @param {Record<string, number | undefined>} current
 * @param {ReturnType<typeof members>} all
 * @param {Status | null} status
 */
function facts(current, all, status) {
  const disks = all.flatMap(({ usage, disk }) => disk ?? usage?.disk ?? []);
  const [fullest] = disks.sort((a, b) => a.free_bytes - b.free_bytes);
  const share = fullest && fullest.free_bytes / Math.max(fullest.total_bytes, 1);
  const versions = [...new Set(all.filter((it) => it.alive).map((it) => it.version))];
  const latency = (/** @type {string} */ kind) => {
    const [p50, p99] = [current[`${kind}_p50_seconds`], current[`${kind}_p99_seconds`]];
    const none = current.commands_per_second !== undefined && `no ${kind}s`;
    return /** @type {const} */ ([seconds(p99), p50 === undefined ? none : `p50 ${seconds(p50)}`]);
  };
  return make("dl", { class: "facts" },
    fact("Commands", perSecond(number)(current.commands_per_second), status && "all nodes"),
    fact("Write p99", ...latency("write")),
    fact("Read p99", ...latency("read")),
    fact("Replica lag", roughSeconds(current.replica_lag_seconds), status && "slowest replica"),
    fact("Disk free", bytes(fullest?.free_bytes),
      fullest && `${Math.round(share * 100)} %, fullest node`, share < 0.1),
    fact("Version", versions.length > 1 ? "mixed" : (versions[0] ?? "–"),
      status && `format level ${status.map.level ?? 1}`, versions.length > 1));
}

/**
 * @param {string} name
 * @param {Frame} frame
 */
function charts(name, frame) {
  const common = { frame, subject: name };
  /** @type {(label: string, series: string, color?: string) => import("./chart.js").Line} */
  const line = (label, series, color = "one") =>
    ({ label, color, values: frame.values(name, series) });
  const forwarded = line("Done", "forwarding_done_per_second");
  const hasForwarded = forwarded.values.some((value) => value !== null);
  return make("div", { class: "charts" },
    chart({
      ...common, title: "Commands", format: perSecond(number),
      lines: [line("All nodes", "commands_per_second")],
    }),
    chart({
      ...common, title: "Latency p99", format: seconds, least: 0.004, empty: "No commands",
      lines: [line("Write", "write_p99_seconds"), line("Read", "read_p99_seconds", "two")],
    }),
    chart({
      ...common, title: "Replica lag", format: roughSeconds,
      lines: [line("Slowest replica", "replica_lag_seconds")],
    }),
    chart({
      ...common, title: "Disk free", format: bytes,
      lines: [line("Fullest node", "disk_free_bytes")],
    }),
    hasForwarded && chart({
      ...common, title: "Forwarded writes", format: perSecond(number),
      lines: [forwarded, line("Failed", "forwarding_failed_per_second", "three")],
    }),
    hasForwarded && chart({
      ...common, title: "Forwarding latency", format: seconds, least: 0.004, empty: "No writes",
      lines: [line("p99", "forwarding_p99_seconds"), line("p50", "forwarding_p50_seconds", "two")],
    }));
}

/**
 * @param {Cluster} cluster
 * @param {Overview} overview
 * @param {Frame} frame
 */
function card(cluster, overview, frame) {
  const status = currentStatus(cluster);
  const all = status ? members(cluster, status) : [];
  let detail = cluster.error ?? "";
  if (status) {
    const { map } = status;
    const led = map.groups.length - cluster.leaderless.length;
    detail = `${led} of ${count(map.groups.length, "group")} with a leader, `
      + `${count(map.namespaces.filter((it) => !it.split).length, "namespace")}.`;
  }
  return make("article", { class: "card cluster", "aria-label": `Cluster ${cluster.name}` },
    make("header", {},
      make("h3", {}, cluster.name, cluster.here && overview.links.length > 0 && quiet(" (here)")),
      clusterBadge(cluster)),
    make("p", { class: "detail" }, detail),
    facts((status && overview.current[cluster.name]) ?? {}, all, status),
    charts(cluster.name, frame),
    ...(status ? memberTables(cluster.name, all) : []),
    status && activities(status));
}

/**
 * @param {Cluster[]} shown
 * @param {Overview} overview
 * @param {Frame} frame
 */
export function clusterCards(shown, overview, frame) {
  return shown.map((cluster) => card(cluster, overview, frame));
}
