import { useState } from "preact/hooks";
import type { Cluster } from "../../api/types";
import { Stats } from "../../components/card";
import { Notice } from "../../components/notice";
import { bytes, count, UNKNOWN, words } from "../../lib/format";
import { isUnreachable } from "../../lib/health";
import { describeOutage } from "../../lib/outage";
import { href } from "../../lib/route";
import { databaseColors, sum } from "../../lib/shards";
import { DataMap } from "./data-map";
import { ShardTable } from "./shard-table";

export function ClusterOverview({ cluster }: { cluster: Cluster }) {
  const { status, shards } = cluster;
  const [database, setDatabase] = useState("");
  const [highlighted, setHighlighted] = useState<string>();
  const colors = databaseColors(shards);
  const selected = colors.has(database) ? database : "";
  const shared = { cluster, colors, database: selected, onHighlight: setHighlighted };
  const up = status.nodes.filter((node) => !isUnreachable(node)).length;
  const isMeasured = shards.some((shard) => shard.bytes !== null);
  return (
    <>
      <Problems cluster={cluster} />
      <Stats
        items={[
          [
            "Mode",
            words(status.mode),
            status.leader ? `Led by ${status.leader}` : `Replication factor ${status.replicationFactor}`,
          ],
          ["Nodes", `${status.nodes.length}`, status.supervised ? `${up} reachable` : "Reachability unknown"],
          ["Shards", `${shards.length}`, `In ${count(colors.size, "database")}`],
          isMeasured
            ? ["Data", bytes(sum(shards.map((shard) => shard.bytes))), "One copy, uncompressed"]
            : ["Data", UNKNOWN, status.mode === "Quorum" ? "No measurement" : "Sizes need quorum mode"],
        ]}
      />
      <DataMap {...shared} highlighted={highlighted} onSelect={setDatabase} />
      <ShardTable {...shared} />
    </>
  );
}

function Problems({ cluster }: { cluster: Cluster }) {
  const { status, rebalance } = cluster;
  const halted = status.nodes.flatMap((node) => node.halted.map((replica) => ({ node: node.name, ...replica })));
  return (
    <>
      {!status.supervised && (
        <Notice tone="bad">
          No meta leader responds, so leaders, sizes and the state of other nodes are unknown. Check that a majority of
          the voters is running.
        </Notice>
      )}
      {status.diskFull && <Notice tone="bad">The disk of {status.node} is nearly full, so it refuses writes.</Notice>}
      {status.nodes.filter(isUnreachable).map((node) => (
        <Notice key={node.name} tone="warning">
          <strong>{node.name} is down.</strong> {describeOutage(node, cluster)}
        </Notice>
      ))}
      {halted.map(({ node, database, reason }, index) => (
        <Notice key={index} tone="bad">
          The replica of {database ?? "the meta group"} on {node} has halted: {reason}
        </Notice>
      ))}
      {status.switch && (
        <Notice>
          {status.switch.phase === "Aborting" ? "Aborting the switch" : "Switching"} to{" "}
          {status.switch.leader ? `the leader ${status.switch.leader}` : "quorum mode"}: {status.settled} of{" "}
          {status.groups} groups are settled.
        </Notice>
      )}
      {rebalance?.plan && (
        <Notice>
          <a href={href("rebalance")}>Rebalancing plan {rebalance.plan.id}</a> is {rebalance.plan.phase.toLowerCase()}:{" "}
          {rebalance.plan.reason}.
        </Notice>
      )}
    </>
  );
}
