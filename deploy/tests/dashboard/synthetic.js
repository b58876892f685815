// Made-up answers of PD, for deployments that are too large to start and states that are hard to
// bring about.

const REGIONS = [
  "us-east-1", "us-west-2", "eu-central-1", "eu-west-1", "ap-southeast-2", "ap-northeast-1",
  "sa-east-1", "a-region-with-a-name-that-is-much-longer-than-the-others",
];
const NAMESPACES = ["default", "users", "orders"];
const GIB = 2 ** 30;

const byNode = (nodes, value) => Object.fromEntries(nodes.map(({ name }) => [name, value()]));

function cluster(name, n, names, nodeCount) {
  const nodes = Array.from({ length: nodeCount }, (_, k) =>
    ({ name: `n${k + 1}`, datacenter: name, alive: true }));
  const groups = NAMESPACES.map((_, k) => ({
    id: k + 1, namespace: k + 1, slots: { first: 0, last: 16383 }, preferred_leader: "n1",
    replicas: nodes.slice(0, 3).map((node, id) => ({ id, node: node.name })), learners: [],
  }));
  const peers = names.map((it, k) => ({ id: k + 1, name: it })).filter((it) => it.name !== name);
  const map = {
    epoch: 1, level: 6, nodes, groups, peers,
    syncers: [{ name: "s1", datacenter: name, alive: true }],
    namespaces: NAMESPACES.map((it, k) =>
      ({ id: k + 1, name: it, partitions: 1, replicas: 3, synced: true })),
  };
  const health = {
    members: [], lags: [], notices: [],
    versions: nodes.map((node) => ({ role: "node", name: node.name, version: "0.6.0" })),
    homes: NAMESPACES.slice(1).map((namespace, k) =>
      ({ namespace, name: names[k], state: k === n ? "open" : "read-only" })),
    usage: byNode(nodes, () => ({
      commands_per_second: 12345, replica_lag_seconds: 0,
      reads: { p99_seconds: 0.0004 }, writes: { p99_seconds: 0.012 },
    })),
  };
  const facts = {
    groups: groups.map(({ id }) => ({ group: id, bytes: 3 * GIB, commands_per_second: 100 })),
    disks: byNode(nodes, () =>
      ({ free_bytes: 400 * GIB, total_bytes: 500 * GIB, stored_bytes: 90 * GIB })),
    namespace_sizes: NAMESPACES.map((namespace) => ({
      namespace, bytes: 3 * GIB, unreported_groups: 0, exceeded: false,
      max_bytes: namespace === "orders" ? 50 * GIB : null,
    })),
    vitals: byNode(nodes, () => ({
      cpu_percent: 135, cpu_wait_micros: 250, memory_bytes: 6 * GIB, log_sync_micros: 1800,
      throttled: false, errors_per_second: 2, connections: 1200,
    })),
  };
  const links = groups.flatMap(({ id }) => peers.map((peer) =>
    ({ group: id, peer: peer.id, state: "live", detail: "", backlog_entries: 1 })));
  return {
    id: n + 1, name, here: n === 0, asked: true, error: null, leaderless: [],
    leaders: Object.fromEntries(groups.map(({ id }) => [id, "n1"])),
    status: { map, health, facts, links, problems: [] },
  };
}

function link(from, to, lag) {
  return {
    from, to, state: "live", detail: "", groups: 3, groups_wanted: 3, affected: 3,
    current_lag_seconds: lag, lag_seconds: lag, lag_p50_seconds: lag, lag_p99_seconds: lag,
    backlog_entries: 1, backlog_bytes: 200, rtt_ms: 60, standing: "live", merge_done: null,
    different_slots: 0, undecided_slots: 0, audit_age_seconds: 30,
  };
}

/** A healthy overview. The first cluster has `nodes` nodes, and the others have 3. */
function healthy(regions, nodes = 3) {
  const names = REGIONS.slice(0, regions);
  const ok = (text) => ({ level: "ok", text });
  return {
    page: "synthetic", pd: "pd", now_ms: Date.now(), rpo_seconds: 5, crises: [], failover: null,
    verdict: { level: "ok", sentence: "All links live." },
    summary: {
      writes: ok("Writes to `users` go to `us-east-1`. Writes to `orders` go to `us-west-2`."),
      loss: ok("Writes replicate asynchronously: only those within the lag are at risk."),
      next: ok("Nothing to do."), takeovers: [], consequences: {},
    },
    stakes: names.map((name, n) => ({
      kind: "cluster", name, level: "ok", responds: true, replicated: true, last_copy: false,
      outdated: null, lost_seconds: 0.04, waiting: [], all_wait: false, unsynced: [], homes: [],
      survivor: names[n ? 0 : 1], failover: "", safe_time_ms: Date.now(),
    })),
    current: Object.fromEntries(names.map((name) => [name, { commands_per_second: 37035 }])),
    clusters: names.map((name, n) => cluster(name, n, names, n ? 3 : nodes)),
    links: names.flatMap((from, a) => names.flatMap((to, b) =>
      (a === b ? [] : [link(from, to, 0.03 + 0.017 * (a + 2 * b))]))),
  };
}

/** The same after the first region took over from the second, with the longest texts. */
function afterTakeover(regions, nodes) {
  const overview = healthy(regions, nodes);
  const [here, lost] = overview.clusters;
  Object.assign(lost, { error: "its PD does not answer", status: null });
  Object.assign(overview.stakes[1],
    { level: "warn", responds: false, outdated: "was cut off by a failover" });
  const troubles = ["fenced", "disconnected", "needs-merge", "catching-up"];
  overview.links.filter(({ to }) => to === lost.name).forEach((it, n) => Object.assign(it,
    { state: troubles[n % troubles.length], current_lag_seconds: null, lag_seconds: 754 }));
  Object.assign(overview.links.at(-1),
    { state: "needs-merge", current_lag_seconds: null, lag_seconds: 45.6 });
  for (const { status } of overview.clusters.filter((it) => it.status)) {
    status.health.homes[1].name = here.name;
    status.problems = ["cluster `us-west-2` is fenced and receives no writes"];
  }
  here.status.health.homes[1].state = "open";
  here.status.health.notices = ["`us-west-2` may rejoin as a standby by itself"];
  const voters = [here.name, lost.name, "arbiter"].map((name, n) =>
    ({ name, witness: n === 2, reachable: n !== 1, voting: n !== 1 }));
  overview.failover = {
    namespaces: [{
      namespace: "orders", automatic: true, max_loss_ms: 60000, wait_regions: 1, home: here.name,
      leased: true, alone: false, voters, standbys: [], obstacle: null,
    }],
  };
  const warn = (text) => ({ level: "warn", text });
  overview.verdict = {
    level: "warn",
    sentence: "The copy of `default, orders, users` in `us-west-2` is out of date: `us-west-2` "
      + "was cut off by a failover. Bring `us-west-2` back, then run `flotilla failback`.",
  };
  Object.assign(overview.summary, {
    writes: warn("`us-east-1` took over `orders` from `us-west-2` at 2027-01-05T11:54:08Z, and "
      + "accepts its writes. Writes to `users` go to `us-east-1`."),
    loss: warn("The takeover of `orders` lost no acknowledged write. Recent writes to `default, "
      + "orders, users` are at risk: they may be only in `us-east-1`."),
    next: warn("Bring `us-west-2` back."),
  });
  return overview;
}

/** Events of every kind, each twice. The takeovers are `age` seconds old, and the oldest. */
function events(age) {
  const now = Math.floor(Date.now() / 1000);
  const [east, west] = REGIONS;
  return [
    { cluster: east, level: "warn", text: "The link to `us-west-2` is disconnected." },
    { cluster: west, kind: "operator", text: "Pause the link to `us-east-1`.", result: "refused" },
    { cluster: east, kind: "client", text: "`FLUSHALL` in `users`.", result: "done" },
    { cluster: west, level: "bad", kind: "lease", text: "`orders` lost its lease." },
    {
      cluster: east, level: "bad", kind: "takeover",
      text: "`us-east-1` took over `orders` from `us-west-2`: `us-west-2` stopped answering, and "
        + "its lease ran out. Writes that `us-west-2` acknowledged after 2027-01-05T11:54:04Z may "
        + "be missing; its rejoin saves them.",
    },
  ].flatMap((event, n) => [0, 1].map((k) =>
    ({ at: now - (event.kind === "takeover" ? age : 2 * n) - k, level: "info", ...event })));
}

/** Answers a page's requests from `state`, which the test may change at any time. */
async function serve(page, state) {
  await page.route("**/api/v1/overview", (route) => route.fulfill({ json: state.overview }));
  await page.route("**/api/v1/events*", (route) => {
    const query = new URL(route.request().url()).searchParams;
    const isWanted = ({ kind = "state" }) => !query.has("kind") || kind === query.get("kind");
    const all = state.events.filter(isWanted);
    return route.fulfill({ json: all.slice(0, Number(query.get("limit"))) });
  });
}

module.exports = { REGIONS, afterTakeover, events, healthy, serve };
