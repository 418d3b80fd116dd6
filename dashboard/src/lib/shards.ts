import type { Shard } from "../api/types";
import { seriesColor } from "./colors";

/** Fractional slot numbers; `end` is exclusive. */
export interface SlotRange {
  database: string;
  start: number;
  end: number;
}

export function rangeOf(shard: Shard | SlotRange): SlotRange {
  if (!("firstSlot" in shard)) return shard;
  return { database: shard.database, start: shard.start ?? shard.firstSlot, end: shard.end ?? shard.lastSlot + 1 };
}

export function isWhole({ start, end }: SlotRange): boolean {
  return Number.isInteger(start) && Number.isInteger(end);
}

/** Whole slots are an inclusive range, such as `4–7`, and others a half-open one, such as `3.25..3.5`. */
export function slots(shard: Shard | SlotRange): string {
  const range = rangeOf(shard);
  if (!isWhole(range)) return `${range.start}..${range.end}`;
  return range.end - range.start === 1 ? `${range.start}` : `${range.start}–${range.end - 1}`;
}

/** Unique within a cluster. */
export function shardName(shard: Shard | SlotRange): string {
  return `${shard.database} ${slots(shard)}`;
}

/** The color of each database, in the order of the shards. */
export function databaseColors(shards: { database: string }[]): Map<string, string> {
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
