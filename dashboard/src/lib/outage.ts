import type { Cluster, NodeStatus } from "../api/types";
import { count, duration } from "./format";
import { isUnreachable } from "./health";

/** What an unreachable node means for requests, how many copies remain, and when repair starts. */
export function describeOutage(node: NodeStatus, { status, shards, rebalance }: Cluster): string {
  const isUp = (name: string) => status.nodes.some((it) => it.name === name && !isUnreachable(it));
  const held = shards.filter((shard) => [...shard.voters, ...shard.learners].includes(node.name));
  if (!held.length) return "It holds no data, so reads and writes work.";
  const isQuorum = status.mode === "Quorum";
  const stopped = held.filter((shard) => !shard.leader || 2 * shard.voters.filter(isUp).length <= shard.voters.length);
  const names = [...new Set(stopped.map((shard) => shard.database))].join(", ");
  const requests = stopped.length
    ? `Writes and linearizable reads fail for ${count(stopped.length, "shard")} of ${names}.`
    : "Reads and writes work.";
  const copies = held.map(({ voters, learners }) => (isQuorum ? voters : [...voters, ...learners]).filter(isUp).length);
  const fewest = Math.min(...copies);
  const remaining = `Its data has at least ${fewest} other ${fewest === 1 ? "copy" : "copies"}.`;
  const wait = (rebalance?.settings.repairDelaySeconds ?? 0) - (node.silentSeconds ?? 0);
  const hasTarget = held.some(({ voters }) => status.nodes.some(({ name }) => isUp(name) && !voters.includes(name)));
  let repair = wait > 0 ? `Repair starts in ${duration(wait)}, unless it returns.` : "Repair is due: see Rebalance.";
  if (stopped.length) repair = "Repair needs a leader: bring the node back, or force a failover.";
  else if (!isQuorum || !hasTarget) repair = "No other node can take its replicas, so it must return or be replaced.";
  return `${requests} ${remaining} ${repair}`;
}
