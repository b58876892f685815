// The parts of PD's JSON that the page reads. The Rust types are in `topology/src/api`,
// `topology/src/regions`, `pd/src/web`, `pd/src/time_series` and `node/failover/src/status.rs`.

export type Level = "ok" | "warn" | "bad";

export interface Overview {
  page: string;
  pd: string;
  now_ms: number;
  rpo_seconds: number | null;
  verdict: { level: Level; sentence: string };
  summary?: Summary | null;
  crises: { text: string; remedy: { command: string[] | null } }[];
  stakes: (ClusterStake | DatacenterStake)[];
  current: Record<string, Record<string, number | undefined> | undefined>;
  clusters: Cluster[];
  links: Link[];
  failover: { namespaces: Automatic[] } | null;
}

export interface Summary {
  writes: Statement;
  loss: Statement;
  next: Statement;
  takeovers: { namespace: string; from: string; to: string }[];
  consequences: Record<string, number[]>;
}

export interface Statement {
  level: Level;
  text: string;
}

export interface Automatic {
  namespace: string;
  automatic: boolean;
  max_loss_ms: number;
  wait_regions: number;
  home: string;
  leased: boolean;
  alone: boolean;
  strict?: boolean;
  alone_after_ms?: number;
  refusing?: boolean;
  voters: Voter[];
  standbys: { name: string; obstacle: string | null }[];
  obstacle: string | null;
}

export interface Voter {
  name: string;
  witness: boolean;
  reachable: boolean;
  refusal?: string;
  voting: boolean;
}

export interface ClusterStake {
  kind: "cluster";
  name: string;
  level: Level;
  responds: boolean;
  replicated: boolean;
  last_copy: boolean;
  outdated: string | null;
  lost_seconds: number | null;
  waiting: string[];
  all_wait: boolean;
  survivor: string | null;
  failover: string;
  safe_time_ms: number | null;
  unsynced: string[];
  homes: string[];
}

export interface DatacenterStake {
  kind: "datacenter";
  name: string;
  cluster: string;
  level: Level;
  responds: boolean;
  groups: number;
  groups_without_quorum: number;
  groups_losing_writes: number;
}

export interface Cluster {
  id: number;
  name: string;
  here: boolean;
  asked: boolean;
  error: string | null;
  status: Status | null;
  leaders: Record<string, string | undefined>;
  leaderless: number[];
}

export interface Link {
  from: string;
  to: string;
  state: string | null;
  detail: string;
  groups: number;
  groups_wanted: number;
  affected: number;
  current_lag_seconds: number | null;
  lag_seconds: number;
  lag_p50_seconds: number | null;
  lag_p99_seconds: number | null;
  backlog_entries: number;
  backlog_bytes: number;
  rtt_ms: number | null;
  standing: string | null;
  merge_done: number | null;
  different_slots: number;
  undecided_slots: number;
  audit_age_seconds: number | null;
}

export interface Status {
  map: {
    epoch: number;
    level?: number;
    nodes: Member[];
    syncers: Member[];
    namespaces: Namespace[];
    placement?: { namespaces?: Record<string, Placement | undefined> };
    groups: Group[];
    peers: { id: number; name: string }[];
  };
  links: GroupLink[];
  problems: string[];
  health?: Health | null;
  facts?: {
    groups: { group: number; bytes: number; commands_per_second: number }[];
    disks?: Record<string, Disk | undefined>;
    vitals?: Record<string, Vitals | undefined>;
    namespace_sizes?: NamespaceSize[];
    failover?: Record<string, FailoverPolicy | undefined>;
    lost_leases?: { namespace: string }[];
    unconfirmed?: string[];
  };
}

export interface Namespace {
  id: number;
  name: string;
  partitions: number;
  replicas: number;
  synced: boolean;
  from_peers?: boolean;
  split?: { target: number };
  options?: {
    colocated?: boolean;
    publish?: string;
    routing?: "key" | { prefix: { delimiter: string; parts: number } };
    expiration?: string;
  };
}

export interface Placement {
  datacenters?: string[];
  leader_datacenter?: string;
}

export interface NamespaceSize {
  namespace: string;
  bytes: number;
  unreported_groups: number;
  max_bytes: number | null;
  exceeded: boolean;
}

export interface FailoverPolicy {
  automatic: boolean;
  max_loss_ms: number;
  waits: boolean;
  strict: boolean;
}

export interface Vitals {
  /** 100 is one core. */
  cpu_percent?: number;
  cpu_wait_micros?: number;
  memory_bytes?: number;
  log_sync_micros?: number;
  throttled?: boolean;
  errors_per_second?: number;
  connections?: number;
  /** Present only while the latency is high. */
  slow?: Slow;
}

export interface Slow {
  p99_micros: number;
  cause: "cpu" | "log_sync" | "throttling" | "script" | "region" | "commit" | "other";
  /** Where the wait happens. */
  node?: string;
}

export interface Member {
  name: string;
  datacenter: string;
  alive: boolean;
}

export interface Group {
  id: number;
  namespace: number;
  slots: { first: number; last: number };
  replicas: { id: number; node: string }[];
  learners: { syncer: string }[];
  preferred_leader: string;
}

export interface GroupLink {
  group: number;
  peer: number;
  state: string;
  detail: string;
  backlog_entries: number;
}

export interface Health {
  members: { role: string; name: string; alive: boolean; leads: boolean }[];
  versions?: { role: string; name: string; version: string }[];
  usage?: Record<string, Usage | undefined>;
  homes?: { namespace: string; name: string; state: string }[];
  schedule?: { operations: Operation[]; paused: boolean };
  safe_times?: { peer: number; received_ms?: number; delivered_ms?: number }[];
  lags: { group: number; peer: number; seconds: number | null }[];
  notices: string[];
}

export interface Disk {
  free_bytes: number;
  total_bytes: number;
  stored_bytes: number;
}

export interface Usage {
  commands_per_second: number;
  reads?: { p99_seconds: number };
  writes?: { p99_seconds: number };
  disk?: { free_bytes: number; total_bytes: number };
  replica_lag_seconds: number;
}

export interface Operation {
  id: number;
  kind: string;
  node?: string;
  namespace?: string;
  group?: number;
  state: string;
  done: number;
  total: number;
  detail?: string;
}

export type Values = (number | null)[];

export interface Series {
  cluster: string;
  name: string;
  label?: string;
  values: Values;
}

export interface Points {
  start: number;
  end: number;
  step: number;
  recorded_until: Record<string, number>;
  series: Series[];
}

export interface ClusterEvent {
  at: number;
  cluster: string;
  level: Level | "info";
  text: string;
  /** Absent for a change of state. */
  kind?: "takeover" | "lease" | "operator" | "client";
  result?: string;
}
