import assert from "node:assert/strict";
import { test } from "node:test";
import type { Cluster, NodeStatus } from "../../src/api/types";
import { describeOutage } from "../../src/lib/outage";

/** Describes the outage of the first node. One shard has its voters on the first three. */
function describe(silentSeconds: number[]): string {
  const nodes = silentSeconds.map((seconds, index) => ({ name: `n${index}`, silentSeconds: seconds }) as NodeStatus);
  const cluster = {
    status: { mode: "Quorum", nodes },
    shards: [{ database: "shop", leader: "n2", voters: ["n0", "n1", "n2"], learners: [] }],
    rebalance: { settings: { repairDelaySeconds: 600 } },
  };
  return describeOutage(nodes[0] as NodeStatus, cluster as unknown as Cluster);
}

test("an outage says whether requests work, how many copies remain, and when repair starts", () => {
  assert.equal(
    describe([60, 0, 0, 0]),
    "Reads and writes work. Its data has at least 2 other copies. Repair starts in 9m, unless it returns.",
  );
  assert.match(describe([700, 0, 0, 0]), /Repair is due/);
  assert.match(describe([60, 0, 0]), /must return or be replaced/);
  assert.match(describe([60, 60, 0, 0]), /^Writes and linearizable reads fail for 1 shard of shop\. .* 1 other copy\./);
});
