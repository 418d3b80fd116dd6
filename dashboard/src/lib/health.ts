import type { Cluster, NodeStatus, Shard } from "../api/types";
import { count, duration } from "./format";

export type Tone = "good" | "warning" | "bad" | "info" | "neutral";

export interface Health {
  tone: Tone;
  label: string;
}

/** Nodes report to the meta leader several times within this period. */
const UNREACHABLE_SECONDS = 5;

export function isUnreachable(node: NodeStatus): boolean {
  return (node.silentSeconds ?? 0) >= UNREACHABLE_SECONDS;
}

export function nodeHealth(node: NodeStatus): Health {
  if (node.silentSeconds === null) return { tone: "neutral", label: "Unknown" };
  if (isUnreachable(node)) return { tone: "bad", label: `Unreachable for ${duration(node.silentSeconds)}` };
  if (node.halted.length) return { tone: "bad", label: `${count(node.halted.length, "replica")} halted` };
  if (node.damage) return { tone: "bad", label: "Damaged data" };
  return node.state === "Draining" ? { tone: "warning", label: "Draining" } : { tone: "good", label: "Up" };
}

export function shardHealth(shard: Shard, { status }: Cluster): Health {
  if (!status.supervised) return { tone: "neutral", label: "Unknown" };
  if (!shard.leader) return { tone: "bad", label: "No leader" };
  const members = [...shard.voters, ...shard.learners];
  if (status.nodes.some((node) => isUnreachable(node) && members.includes(node.name))) {
    return { tone: "warning", label: "Degraded" };
  }
  if (typeof shard.bytesRepacked === "number") return { tone: "info", label: "Repacking" };
  return shard.settled ? { tone: "good", label: "Settled" } : { tone: "info", label: "Changing" };
}

/** The most serious problem of the cluster. */
export function clusterHealth({ status, shards }: Cluster): Health {
  const leaderless = shards.filter((shard) => !shard.leader).length;
  const unreachable = status.nodes.filter(isUnreachable).length;
  if (!status.supervised) return { tone: "bad", label: "No meta leader" };
  if (leaderless) return { tone: "bad", label: `${count(leaderless, "shard")} without a leader` };
  if (status.diskFull) return { tone: "bad", label: "Disk full" };
  if (status.nodes.some((node) => node.halted.length)) return { tone: "bad", label: "Halted replicas" };
  if (status.nodes.some((node) => node.damage)) return { tone: "bad", label: "Damaged data" };
  if (unreachable) return { tone: "warning", label: `${count(unreachable, "node")} unreachable` };
  return status.switch ? { tone: "info", label: "Switching" } : { tone: "good", label: "Healthy" };
}
