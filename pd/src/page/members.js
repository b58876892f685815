// The tables of a cluster's members: a row of figures for each node, then its syncers and PDs.

import { badge, make, quiet, table } from "./dom.js";
import { UNKNOWN, bytes, micros, number, perSecond, roughSeconds, seconds } from "./format.js";

/** @import { Cluster, Slow, Status } from "./api.js" */

/** @typedef {ReturnType<typeof members>[number]} Member */

/** The version of a member that reports none. */
const UNREPORTED = "not reported";

/** @type {Record<string, string | undefined>} What slow commands wait for, by cause. */
const CAUSES = {
  cpu: "a CPU",
  log_sync: "the log sync",
  throttling: "write throttling",
  script: "a script",
  region: "another region",
  commit: "the Raft commit",
};

/**
 * The last figures of a node that is down would pass for the present, so it has none.
 * @param {Cluster} cluster
 * @param {Status} status
 */
export function members({ leaders }, { map, health, facts }) {
  /** @type {(role: string, name: string) => string} */
  const version = (role, name) =>
    health?.versions?.find((it) => it.role === role && it.name === name)?.version ?? UNREPORTED;
  const led = Object.values(leaders);
  const nodes = map.nodes.map((node) => {
    const hosted = map.groups.filter((group) => group.replicas.some((it) => it.node === node.name));
    const duty = `${led.filter((it) => it === node.name).length} of ${hosted.length}`;
    return { ...node, role: "node", duty };
  });
  const syncers = map.syncers.map((syncer) => ({ ...syncer, role: "syncer", duty: "syncer" }));
  const pds = (health?.members ?? []).filter((member) => member.role === "pd")
    .map((pd) => ({ ...pd, datacenter: "", duty: pd.leads ? "PD leader" : "PD standby" }));
  return [...nodes, ...syncers, ...pds].map((member) => {
    const reports = member.role === "node" && member.alive;
    return {
      ...member,
      version: version(member.role, member.name),
      usage: reports ? health?.usage?.[member.name] : undefined,
      disk: reports ? facts?.disks?.[member.name] : undefined,
      vitals: reports ? facts?.vitals?.[member.name] : undefined,
    };
  });
}

/**
 * @param {string} name the node that reports it
 * @param {Slow} slow
 */
function slowness(name, { p99_micros: p99, cause, node }) {
  const where = node && node !== name ? ` on ${node}` : "";
  const why = CAUSES[cause] ? `waits for ${CAUSES[cause]}` : "cause unknown";
  return `Slow: p99 ${micros(p99)}, ${why}${where}`;
}

/**
 * @param {Member} member
 * @param {boolean} isStretched
 */
function nameCell({ name, alive, datacenter, vitals }, isStretched) {
  const warnings = [vitals?.slow && slowness(name, vitals.slow), vitals?.throttled && "Throttled"];
  const level = warnings.some(Boolean) ? "warn" : "ok";
  return [
    alive ? badge(level, name) : badge("bad", `${name} is down`),
    isStretched && quiet(` ${datacenter}`),
    ...warnings.map((text) => text && make("p", { class: "warning" }, text)),
  ];
}

/** @type {[title: string, cell: (node: Member) => string][]} */
const FIGURES = [
  ["Groups led", ({ duty }) => duty],
  ["Commands", ({ usage }) => perSecond(number)(usage?.commands_per_second)],
  ["Read p99", ({ usage }) => seconds(usage?.reads?.p99_seconds)],
  ["Write p99", ({ usage }) => seconds(usage?.writes?.p99_seconds)],
  ["Errors", ({ vitals }) => perSecond(number)(vitals?.errors_per_second)],
  ["Clients", ({ vitals }) => number(vitals?.connections)],
  ["CPU", ({ vitals }) =>
    (vitals?.cpu_percent === undefined ? UNKNOWN : `${vitals.cpu_percent} %`)],
  ["CPU wait", ({ vitals }) => micros(vitals?.cpu_wait_micros)],
  ["Memory", ({ vitals }) => bytes(vitals?.memory_bytes)],
  ["Log sync", ({ vitals }) => micros(vitals?.log_sync_micros)],
  ["Replica lag", ({ usage }) => roughSeconds(usage?.replica_lag_seconds)],
  ["Stored", ({ disk }) => bytes(disk?.stored_bytes)],
  ["Disk free", ({ disk, usage }) => bytes((disk ?? usage?.disk)?.free_bytes)],
  ["Version", ({ version }) => version],
];

/**
 * @param {string} cluster
 * @param {Member[]} all
 */
export function memberTables(cluster, all) {
  const isStretched = new Set(all.map((it) => it.datacenter).filter(Boolean)).size > 1;
  const nodes = all.filter(({ role }) => role === "node")
    .sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  const others = all.filter(({ role }) => role !== "node");
  return [
    table(`Nodes of ${cluster}`, ["Node", ...FIGURES.map(([title]) => `#${title}`)],
      nodes.map((node) => [nameCell(node, isStretched), ...FIGURES.map(([, cell]) => cell(node))])),
    make("ul", { class: "others", "aria-label": `Syncers and PDs of ${cluster}` },
      ...others.map((member) => make("li", {},
        ...nameCell(member, isStretched), quiet(` ${member.duty}, ${member.version}`)))),
  ];
}
