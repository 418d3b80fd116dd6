import type { Shard } from "../api/types";
import { seriesColor } from "./colors";

export type SlotRange = Pick<Shard, "database" | "firstSlot" | "lastSlot">;

export function slots({ firstSlot, lastSlot }: SlotRange): string {
  return firstSlot === lastSlot ? `${firstSlot}` : `${firstSlot}–${lastSlot}`;
}

/** Unique within a cluster. */
export function shardName(shard: SlotRange): string {
  return `${shard.database} ${slots(shard)}`;
}

/** The color of each database, in the order of the shards. */
export function databaseColors(shards: SlotRange[]): Map<string, string> {
  const names = [...new Set(shards.map((shard) => shard.database))];
  return new Map(names.map((name, index) => [name, seriesColor(index)]));
}

export function sum(values: (number | null | undefined)[]): number {
  return values.reduce<number>((total, value) => total + (value ?? 0), 0);
}

/** Sorts `db-2` before `db-10`. */
export function byName<T extends { name: string }>(items: T[]): T[] {
  return items.toSorted((one, other) => one.name.localeCompare(other.name, "en", { numeric: true }));
}
