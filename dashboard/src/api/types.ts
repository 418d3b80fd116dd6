// The JSON that the node sends. The cluster types mirror the module `admin` of pliantdb-core.

import type { Method } from "./client";

export interface Identity {
  name: string;
  user: string | null;
}

/** `GET /ui/api/topology` */
export type Topology = { version: string } & ({ kind: "Standalone" | "Server" } | ({ kind: "Cluster" } & Cluster));

export interface Cluster {
  status: ClusterStatus;
  shards: Shard[];
  /** Null if no meta leader responded. */
  rebalance: Rebalance | null;
}

export type Mode = "OneLeader" | "Quorum";

export interface ClusterStatus {
  node: string | null;
  mode: Mode;
  leader: string | null;
  supervised: boolean;
  switch: { to: Mode; leader: string | null; phase: "Running" | "Aborting" } | null;
  groups: number;
  settled: number;
  replicationFactor: number;
  diskFull: boolean;
  nodes: NodeStatus[];
}

export interface NodeStatus {
  name: string;
  state: "Active" | "Draining";
  version: string | null;
  attributes: Record<string, string>;
  silentSeconds: number | null;
  lag: number | null;
  halted: { database: string | null; reason: string }[];
  damage?: { databases: string[]; reason: string } | null;
}

export interface Shard {
  database: string;
  firstSlot: number;
  lastSlot: number;
  /** Fractional slot numbers; `end` is exclusive. Older nodes omit them and `bytesRepacked`. */
  start?: number;
  end?: number;
  /** Null unless a repack is unfinished. */
  bytesRepacked?: number | null;
  leader: string | null;
  voters: string[];
  learners: string[];
  /** The learners that are read replicas. Older nodes omit this field. */
  readReplicas?: string[];
  settled: boolean;
  bytes: number | null;
  writesPerSecond: number | null;
}

export interface Rebalance {
  state: "Unavailable" | "Inactive" | "Waiting" | "Planned" | "Balanced" | "Blocked";
  message: string;
  settings: {
    approval: "Automatic" | "Manual";
    bandwidth: number;
    maxConcurrentMoves: number;
    repairDelaySeconds: number;
  };
  plan: Plan | null;
  warnings?: string[];
  history: Plan[];
  requiredMoves: Move[];
  blocked: { database: string; message: string }[];
  bytesPerSecond: number;
  nodes: { name: string; freeBytes: number | null }[];
}

export interface Plan {
  id: number;
  phase: "Proposed" | "Scheduled" | "Running" | "Paused" | "Completed" | "Cancelled" | "Superseded" | "Failed";
  reason: string;
  message: string | null;
  created: string;
  permit: Permit | null;
  moves: Move[];
  bytesTotal: number;
  bytesMoved: number;
  remainingSeconds: number;
  nodes: { name: string; bytesBefore: number; bytesAfter: number }[];
  /** Absent if the cluster has had no load in the last week. */
  capacity?: { expectedGain: number; limitedBy: "Reads" | "Writes" };
}

export interface Permit {
  notBefore?: string;
  startCutoff?: string;
  closes?: string;
}

export interface Move {
  database: string;
  /** Such as `4-7` or `3.25..3.5`. Absent for the whole database. */
  slots?: string;
  /** For a split, the start of the new shard. */
  splitAt?: number;
  kind:
    | "MoveReplica"
    | "AddReplica"
    | "RemoveReplica"
    | "TransferLeader"
    | "Split"
    | "Merge"
    | "AddReadReplica"
    | "RemoveReadReplica";
  /** A repack has the kind `MoveReplica`, and no nodes. Older nodes omit this field. */
  step?: Move["kind"] | "Repack";
  from: string | null;
  to: string | null;
  reason: string;
  state: "Pending" | "Copying" | "Finishing" | "Done" | "Skipped" | "Failed";
  message: string | null;
  bytes: number;
  bytesMoved: number;
}

/** `GET /ui/api/maintenance` through `kubectl pliant dashboard`. A node itself responds with null. */
export interface Maintenance {
  cluster: string;
  namespace: string;
  windows: { name: string; start: string; duration: string; timeZone: string; allow: string[] }[];
  exclusions: { from: string; to: string; reason?: string }[];
  openings: { opens: string | null; closes: string | null; windows: string[] }[];
  /** Whether the requested period has more openings than are listed. */
  truncated: boolean;
  operations: Operation[];
  capacity: { limit?: string; recommendations?: string[] } | null;
  errors: string[];
}

export interface Operation {
  name: string;
  kind: string;
  reason: string;
  expectedSeconds: number;
  nextWindow?: string;
  message?: string;
  cancelled?: boolean;
}

/** `GET /ui/api/capacity` */
export interface Capacity {
  nodes: { name: string; disk: Disk | null; cpuPercent: number | null }[];
  databases: { name: string; bytes: number; shards: number; peakMillicores: number }[];
  /** The last sample is the present. */
  history: { unixSeconds: number; nodes: number; dataBytes: number; diskPercent: number; peakCpuPercent: number }[];
  /** How much `dataBytes` grows within some seconds. */
  forecast: { seconds: number; bytes: number }[];
  fullInSeconds: number | null;
  projections: { nodes: number; cpuPercent: number }[];
}

export interface Disk {
  usableBytes: number;
  usedBytes: number;
}

export interface Task {
  id: string;
  endpoint: string;
  state: "queued" | "running" | "succeeded" | "failed" | "dead" | "cancelled";
  caller: string;
  attempts: number;
  createdAt: string | null;
  error: string | null;
}

export interface Definition {
  version: number;
  endpoints?: Record<string, Endpoint>;
}

export interface Endpoint {
  description?: string;
  parameters?: Record<string, Parameter>;
  method?: Method;
  /** Whether it responds with one item instead of a page. */
  single?: boolean;
  from?: string;
  where?: string;
  sort?: string[];
  write?: unknown[];
  function?: string;
  cache?: string;
  queued?: boolean;
}

export interface Parameter {
  type: "string" | "integer" | "number" | "boolean" | "timestamp" | "array" | "object";
  description?: string;
  required?: boolean;
  default?: unknown;
  enum?: unknown[];
}
