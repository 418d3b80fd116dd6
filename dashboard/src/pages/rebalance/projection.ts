// Derives where the replicas are before and after a plan. The node reports only their current places and the moves.

import type { Move, Shard } from "../../api/types";
import type { SlotRange } from "../../lib/shards";

export interface Placement extends SlotRange {
  bytes: number;
  nodes: string[];
}

export function project(shards: Shard[], moves: Move[]): { before: Placement[]; after: Placement[] } {
  const current = shards.map(({ database, firstSlot, lastSlot, bytes, voters }) => {
    return { database, firstSlot, lastSlot, bytes: bytes ?? 0, nodes: voters };
  });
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
  const range = rangeOf(move, placements);
  if (move.kind === "Split") return split(placements, move.database, middle(range));
  if (move.kind === "Merge") return merge(placements, move.database, range.firstSlot);
  return move.kind === "TransferLeader" ? placements : replace(placements, range, move.from, move.to);
}

function undo(placements: Placement[], move: Move): Placement[] {
  const range = rangeOf(move, placements);
  if (move.kind === "Split") return merge(placements, move.database, middle(range));
  if (move.kind === "Merge") return split(placements, move.database, range.firstSlot);
  return move.kind === "TransferLeader" ? placements : replace(placements, range, move.to, move.from);
}

function rangeOf({ database, slots }: Move, placements: Placement[]): SlotRange {
  const end = placements.findLast((shard) => shard.database === database)?.lastSlot ?? 0;
  const [firstSlot = 0, lastSlot = firstSlot] = slots?.split("-").map(Number) ?? [0, end];
  return { database, firstSlot, lastSlot };
}

/** The first slot of the upper half. */
function middle({ firstSlot, lastSlot }: SlotRange): number {
  return Math.floor((firstSlot + lastSlot + 1) / 2);
}

function overlaps(one: SlotRange, other: SlotRange): boolean {
  return one.database === other.database && one.firstSlot <= other.lastSlot && other.firstSlot <= one.lastSlot;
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
    if (shard.database !== database || at <= shard.firstSlot || at > shard.lastSlot) return [shard];
    const lower = (shard.bytes * (at - shard.firstSlot)) / (shard.lastSlot - shard.firstSlot + 1);
    return [
      { ...shard, lastSlot: at - 1, bytes: lower },
      { ...shard, firstSlot: at, bytes: shard.bytes - lower },
    ];
  });
}

function merge(placements: Placement[], database: string, at: number): Placement[] {
  const index = placements.findIndex((shard) => shard.database === database && shard.firstSlot === at);
  const [lower, upper] = [placements[index - 1], placements[index]];
  if (!upper || lower?.database !== database) return placements;
  return placements.toSpliced(index - 1, 2, { ...lower, lastSlot: upper.lastSlot, bytes: lower.bytes + upper.bytes });
}
