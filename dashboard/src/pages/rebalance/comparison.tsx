import type { Plan, Shard } from "../../api/types";
import { Swatch } from "../../components/badge";
import { Card } from "../../components/card";
import { ReplicaBar, type Tile, TileKey } from "../../components/replica-bar";
import { bytes, count } from "../../lib/format";
import { byName, databaseColors, shardName, slots } from "../../lib/shards";
import { holds, type Placement, project } from "./projection";

const MAX_LEGEND = 12;

/** Each node's replicas before and after the plan, on one scale. */
export function Comparison({ plan, shards }: { plan: Plan; shards: Shard[] }) {
  const { before, after } = project(shards, plan.moves);
  const colors = databaseColors(shards);
  const largest = Math.max(1, ...plan.nodes.flatMap((node) => [node.bytesBefore, node.bytesAfter]));
  const side = (node: string, when: string, total: number, shown: Placement[], other: Placement[]) => {
    const tile = (shard: Placement): Tile => ({
      name: shardName(shard),
      label: slots(shard),
      description: `${shard.database}, slots ${slots(shard)}: about ${bytes(shard.bytes)}`,
      color: colors.get(shard.database),
      weight: shard.bytes,
      look: holds(other, node, shard) ? "tinted" : "solid",
    });
    const tiles = shown.filter((shard) => shard.nodes.includes(node)).map(tile);
    return (
      <>
        <ReplicaBar
          tiles={tiles}
          share={total / largest}
          label={`${node} ${when}: ${count(tiles.length, "replica")}`}
        />
        <span class="numeric">{bytes(total)}</span>
      </>
    );
  };
  return (
    <Card
      title="Before and after"
      extra={
        <TileKey
          items={[
            ["solid", "Moves"],
            ["tinted", "Stays"],
          ]}
        />
      }
    >
      <div class="comparison">
        <h3 class="before">Before</h3>
        <h3 class="after">After</h3>
        {byName(plan.nodes).map(({ name, bytesBefore, bytesAfter }) => (
          <div key={name}>
            <strong>{name}</strong>
            {side(name, "before", bytesBefore, before, after)}
            <span class="muted" aria-hidden="true">
              →
            </span>
            {side(name, "after", bytesAfter, after, before)}
          </div>
        ))}
      </div>
      <div class="legend">
        {[...colors].slice(0, MAX_LEGEND).map(([name, color]) => (
          <span key={name}>
            <Swatch color={color} />
            {name}
          </span>
        ))}
      </div>
    </Card>
  );
}
