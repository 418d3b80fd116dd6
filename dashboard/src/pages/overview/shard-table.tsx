import type { Cluster, Shard } from "../../api/types";
import { Badge, Swatch } from "../../components/badge";
import { Card } from "../../components/card";
import { Table } from "../../components/table";
import { bytes, number, UNKNOWN } from "../../lib/format";
import { shardHealth } from "../../lib/health";
import { href } from "../../lib/route";
import { shardName, slots } from "../../lib/shards";

interface Props {
  cluster: Cluster;
  colors: Map<string, string>;
  database: string;
  onHighlight: (shard: string | undefined) => void;
}

export function ShardTable({ cluster, colors, database, onHighlight }: Props) {
  const row = (shard: Shard) => {
    const [show, hide] = [() => onHighlight(shardName(shard)), () => onHighlight(undefined)];
    const followers = shard.voters.filter((node) => node !== shard.leader).sort();
    return (
      <tr key={shardName(shard)} onPointerEnter={show} onPointerLeave={hide}>
        <td>
          <Swatch color={colors.get(shard.database)} />
          <a href={href("documents", { database: shard.database })} onFocus={show} onBlur={hide}>
            {shard.database}
          </a>
        </td>
        <td>{slots(shard)}</td>
        <td>{shard.leader ?? UNKNOWN}</td>
        <td>{[...followers, ...shard.learners.map((node) => `${node} (${learnerRole(shard, node)})`)].join(", ")}</td>
        <td class="numeric">{bytes(shard.bytes)}</td>
        <td class="numeric">{number(shard.writesPerSecond)}</td>
        <td>
          <Badge {...shardHealth(shard, cluster)} />
        </td>
      </tr>
    );
  };
  return (
    <Card title={database ? `Shards of ${database}` : "Shards"}>
      <Table
        headings={["Database", "Slots", "Leader", "Other replicas", "Size", "Writes/s", "State"]}
        numeric={["Size", "Writes/s"]}
        items={cluster.shards.filter((shard) => !database || shard.database === database)}
        row={row}
      />
    </Card>
  );
}

function learnerRole(shard: Shard, node: string): string {
  return shard.readReplicas?.includes(node) ? "read replica" : "learner";
}
