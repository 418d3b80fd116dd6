import { sum } from "../lib/shards";

export interface Tile {
  name: string;
  label: string;
  description: string;
  color: string | undefined;
  weight: number;
  look: "solid" | "tinted" | "outlined";
  isDimmed?: boolean;
}

interface Props {
  tiles: Tile[];
  /** The bar's length, from 0 to 1. */
  share: number;
  label: string;
  onHover?: (name: string | undefined) => void;
}

/** Above this number of tiles, gaps and minimum widths would take all the space. */
const DENSE = 40;

/** The replicas of one node, each as wide as its weight. */
export function ReplicaBar({ tiles, share, label, onHover }: Props) {
  const total = sum(tiles.map((tile) => tile.weight));
  return (
    <div class="track" role="img" aria-label={label} onPointerLeave={() => onHover?.(undefined)}>
      <div class={tiles.length > DENSE ? "bar dense" : "bar"} style={{ width: `${100 * share}%` }}>
        {tiles.map((tile) => (
          <div
            key={tile.name}
            class={`tile ${tile.look}${tile.isDimmed ? " dimmed" : ""}`}
            style={{ "--color": tile.color, flexGrow: total ? (1000 * tile.weight) / total : 1 }}
            title={tile.description}
            onPointerEnter={() => onHover?.(tile.name)}
          >
            <span>{tile.label}</span>
          </div>
        ))}
      </div>
    </div>
  );
}

export function TileKey({ items }: { items: [look: Tile["look"], label: string][] }) {
  return (
    <div class="legend muted">
      {items.map(([look, label]) => (
        <span key={look}>
          <span class={`tile sample ${look}`} />
          {label}
        </span>
      ))}
    </div>
  );
}
