import type { Cluster, NodeStatus, Shard } from "../../api/types";
import { Badge, Swatch } from "../../components/badge";
import { Card } from "../../components/card";
import { ReplicaBar, type Tile, TileKey } from "../../components/replica-bar";
import { bytes, count } from "../../lib/format";
import { isUnreachable, nodeHealth } from "../../lib/health";
import { byName, shardName, slots, sum } from "../../lib/shards";

interface Props {
  cluster: Cluster;
  colors: Map<string, string>;
  /** The selected database, or empty for all. */
  database: string;
  /** The name of the shard under the pointer or the keyboard focus. */
  highlighted: string | undefined;
  onSelect: (database: string) => void;
  onHighlight: (shard: string | undefined) => void;
}

const MAX_LEGEND = 12;

/** One bar per node, with a tile per replica. */
export function DataMap({ cluster, colors, database, highlighted, onSelect, onHighlight }: Props) {
  const { status, shards, rebalance } = cluster;
  const isMeasured = shards.some((shard) => shard.bytes);
  const tile = (node: NodeStatus, shard: Shard): Tile => {
    const role = shard.leader === node.name ? "leader" : shard.voters.includes(node.name) ? "voter" : "learner";
    const name = shardName(shard);
    return {
      name,
      label: slots(shard),
      description: `${shard.database}, slots ${slots(shard)}: ${role}${isMeasured ? `, ${bytes(shard.bytes)}` : ""}`,
      color: colors.get(shard.database),
      weight: isMeasured ? (shard.bytes ?? 0) : 1,
      look: ({ leader: "solid", voter: "tinted", learner: "outlined" } as const)[role],
      isDimmed: highlighted ? highlighted !== name : database !== "" && database !== shard.database,
    };
  };
  const rows = byName(status.nodes).map((node) => {
    const held = shards.filter((shard) => shard.voters.includes(node.name) || shard.learners.includes(node.name));
    const tiles = held.map((shard) => tile(node, shard));
    return { node, tiles, weight: sum(tiles.map(({ weight }) => weight)) };
  });
  const largest = Math.max(1, ...rows.map((row) => row.weight));
  const key = (
    <TileKey
      items={[
        ["solid", "Leader"],
        ["tinted", "Voter"],
        ["outlined", "Learner"],
      ]}
    />
  );

  return (
    <Card title="Where the data is" extra={key}>
      <ul class="data-map">
        {rows.map(({ node, tiles, weight }) => {
          const leads = tiles.filter(({ look }) => look === "solid").length;
          const replicas = `${count(tiles.length, "replica")}${status.supervised ? `, leads ${leads}` : ""}`;
          const free = rebalance?.nodes.find(({ name }) => name === node.name)?.freeBytes;
          const facts = [node.attributes.zone, node.version && `v${node.version}`];
          return (
            <li key={node.name} class={isUnreachable(node) ? "unreachable" : undefined}>
              <div>
                <div class="row">
                  <strong>{node.name}</strong>
                  <Badge {...nodeHealth(node)} />
                </div>
                <small>{facts.filter(Boolean).join(" · ")}</small>
              </div>
              <ReplicaBar
                tiles={tiles}
                share={weight / largest}
                label={`${node.name}: ${replicas}`}
                onHover={onHighlight}
              />
              <div class="numeric">
                {isMeasured && <strong>{bytes(weight)}</strong>}
                {free != null && (
                  <span class="muted">
                    {" "}
                    {isMeasured && "·"} {bytes(free)} free
                  </span>
                )}
                <small>{replicas}</small>
              </div>
            </li>
          );
        })}
      </ul>
      <div class="legend">
        {[...colors].slice(0, MAX_LEGEND).map(([name, color]) => (
          <button
            key={name}
            type="button"
            class="chip"
            aria-pressed={name === database}
            onClick={() => onSelect(name === database ? "" : name)}
          >
            <Swatch color={color} />
            {name}
          </button>
        ))}
        {colors.size > MAX_LEGEND && (
          <select aria-label="Database" value={database} onChange={(event) => onSelect(event.currentTarget.value)}>
            <option value="">All {colors.size} databases</option>
            {[...colors.keys()].map((name) => (
              <option key={name}>{name}</option>
            ))}
          </select>
        )}
      </div>
    </Card>
  );
}
