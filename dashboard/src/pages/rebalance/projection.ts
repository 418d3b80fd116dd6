// Derives where the replicas are before and after a plan. The node reports only their current places and the moves.

import type { Move, Shard } from "../../api/types";
import { rangeOf, type SlotRange } from "../../lib/shards";

export interface Placement extends SlotRange {
  bytes: number;
  nodes: string[];
}

export function project(shards: Shard[], moves: Move[]): { before: Placement[]; after: Placement[] } {
  const current = shards.map((shard) => ({
    ...rangeOf(shard),
    bytes: shard.bytes ?? 0,
    nodes: [...shard.voters, ...(shard.readReplicas ?? [])],
  }));
  // Undoing a move has no effect until it has happened, so a running move needs no special case.
  const started = moves.filter((move) => ["Copying", "Finishing", "Done"].includes(move.state));
  const before = started.reduceRight(undo, current);
  const after = moves.filter((move) => move.state !== "Skipped" && move.state !== "Failed").reduce(apply, before);
  return { before, after };
}

/** Whether `node` holds all slots of `shard` in `placements`. */
export function holds(placements: Placement[], node: string, shard: SlotRange): boolean {
  return placements.every((other) => !overlaps(other, shard) || other.nodes.includes(node));
}

function apply(placements: Placement[], move: Move): Placement[] {
  const range = parseRange(move, placements);
  if (move.kind === "Split") return split(placements, move.database, move.splitAt ?? 0);
  if (move.kind === "Merge") return merge(placements, move.database, range.start);
  return move.kind === "TransferLeader" ? placements : replace(placements, range, move.from, move.to);
}

function undo(placements: Placement[], move: Move): Placement[] {
  const range = parseRange(move, placements);
  if (move.kind === "Split") return merge(placements, move.database, move.splitAt ?? 0);
  if (move.kind === "Merge") return split(placements, move.database, range.start);
  return move.kind === "TransferLeader" ? placements : replace(placements, range, move.to, move.from);
}

function slotCount(placements: Placement[], database: string): number {
  return placements.findLast((shard) => shard.database === database)?.end ?? 1;
}

function parseRange({ database, slots }: Move, placements: Placement[]): SlotRange {
  if (!slots) return { database, start: 0, end: slotCount(placements, database) };
  const [start = 0, last = start] = slots.split(/-|\.\./).map(Number);
  return { database, start, end: slots.includes("..") ? last : last + 1 };
}

function overlaps(one: SlotRange, other: SlotRange): boolean {
  return one.database === other.database && one.start < other.end && other.start < one.end;
}

function replace(placements: Placement[], range: SlotRange, from: string | null, to: string | null): Placement[] {
  return placements.map((shard) => {
    if (!overlaps(shard, range)) return shard;
    const kept = shard.nodes.filter((node) => node !== from && node !== to);
    return { ...shard, nodes: to ? [...kept, to] : kept };
  });
}

/** Documents are hashed into slots, so each part gets bytes in proportion to its slots. */
function split(placements: Placement[], database: string, at: number): Placement[] {
  return placements.flatMap((shard) => {
    if (shard.database !== database || at <= shard.start || at >= shard.end) return [shard];
    const lower = (shard.bytes * (at - shard.start)) / (shard.end - shard.start);
    return [
      { ...shard, end: at, bytes: lower },
      { ...shard, start: at, bytes: shard.bytes - lower },
    ];
  });
}

function merge(placements: Placement[], database: string, at: number): Placement[] {
  const index = placements.findIndex((shard) => shard.database === database && shard.start === at);
  const [lower, upper] = [placements[index - 1], placements[index]];
  if (!upper || lower?.database !== database) return placements;
  return placements.toSpliced(index - 1, 2, { ...lower, end: upper.end, bytes: lower.bytes + upper.bytes });
}
