import assert from "node:assert/strict";
import { test } from "node:test";
import type { Move, Shard } from "../../src/api/types";
import { slots } from "../../src/lib/shards";
import { type Placement, project } from "../../src/pages/rebalance/projection";

function shard(firstSlot: number, lastSlot: number, voters: string): Shard {
  const bytes = 10 * (lastSlot - firstSlot + 1);
  return { database: "shop", firstSlot, lastSlot, voters: [...voters], bytes } as Shard;
}

function describe(placements: Placement[]): string[] {
  return placements.map(
    (shard) => `${slots(shard).replace("–", "-")} ${shard.nodes.toSorted().join("")} ${shard.bytes}`,
  );
}

/** `stages` are the shards before the first step and after each step. */
function assertSameAtEveryStage(steps: Partial<Move>[], stages: Shard[][], before: string[], after: string[]) {
  stages.forEach((shards, done) => {
    // A finishing step may or may not show in the shards yet.
    for (const finishing of [undefined, done - 1, done]) {
      const state = (index: number) => (index === finishing ? "Finishing" : index < done ? "Done" : "Pending");
      const moves = steps.map((step, index) => ({ database: "shop", ...step, state: state(index) }) as Move);
      const projected = project(shards, moves);
      assert.deepEqual([describe(projected.before), describe(projected.after)], [before, after]);
    }
  });
}

test("a split followed by a move has the same projection at every stage", () => {
  assertSameAtEveryStage(
    [
      { kind: "Split", splitAt: 2 },
      { kind: "MoveReplica", slots: "2-4", from: "a", to: "d" },
    ],
    [[shard(0, 4, "abc")], [shard(0, 1, "abc"), shard(2, 4, "abc")], [shard(0, 1, "abc"), shard(2, 4, "bcd")]],
    ["0-4 abc 50"],
    ["0-1 abc 20", "2-4 bcd 30"],
  );
});

test("a move followed by a merge has the same projection at every stage", () => {
  assertSameAtEveryStage(
    [
      { kind: "MoveReplica", slots: "3", from: "d", to: "a" },
      { kind: "Merge", slots: "3" },
    ],
    [[shard(0, 2, "abc"), shard(3, 3, "bcd")], [shard(0, 2, "abc"), shard(3, 3, "abc")], [shard(0, 3, "abc")]],
    ["0-2 abc 30", "3 bcd 10"],
    ["0-3 abc 40"],
  );
});

test("a repack changes nothing, and splits divide a slot", () => {
  const part = (start: number, end: number) => ({ ...shard(0, 0, "abc"), start, end, bytes: 40 * (end - start) });
  assertSameAtEveryStage(
    [
      { step: "Repack", kind: "MoveReplica", from: null, to: null },
      { kind: "Split", splitAt: 0.5 },
      { kind: "Split", slots: "0.5..1", splitAt: 0.75 },
    ],
    [[part(0, 1)], [part(0, 1)], [part(0, 0.5), part(0.5, 1)], [part(0, 0.5), part(0.5, 0.75), part(0.75, 1)]],
    ["0 abc 40"],
    ["0..0.5 abc 20", "0.5..0.75 abc 10", "0.75..1 abc 10"],
  );
});

test("leader transfers, failed moves and moves of other databases change nothing", () => {
  const moves = [
    { database: "shop", kind: "TransferLeader", from: "a", to: "b", state: "Pending" },
    { database: "shop", kind: "MoveReplica", from: "a", to: "d", state: "Failed" },
    { database: "deleted", kind: "MoveReplica", from: "a", to: "d", state: "Pending" },
  ] as Move[];
  assert.deepEqual(describe(project([shard(0, 3, "abc")], moves).after), ["0-3 abc 40"]);
});

test("a new read replica has the same projection at every stage", () => {
  assertSameAtEveryStage(
    [{ kind: "AddReadReplica", from: null, to: "d" }],
    [[shard(0, 3, "abc")], [{ ...shard(0, 3, "abc"), readReplicas: ["d"] }]],
    ["0-3 abc 40"],
    ["0-3 abcd 40"],
  );
});
