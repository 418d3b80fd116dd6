import assert from "node:assert/strict";
import { test } from "node:test";
import { runs } from "../../src/pages/metrics/geometry";
import { History } from "../../src/pages/metrics/history";
import { parseMetrics } from "../../src/pages/metrics/openmetrics";

/** `fast` requests took up to 1 ms, and `slow` ones up to 4 ms. */
function scrape(fast: number, slow: number, operation = "get") {
  const name = "pliantdb_operation_duration_seconds";
  return parseMetrics(`# TYPE ${name} histogram
${name}_count{operation="${operation}"} ${fast + slow}
${name}_bucket{le="0.001",operation="${operation}"} ${fast}
${name}_bucket{le="0.004",operation="${operation}"} ${fast + slow}
${name}_bucket{le="+Inf",operation="${operation}"} ${fast + slow}
# EOF`);
}

test("rates and quantiles cover only the time since the previous scrape", () => {
  const history = new History();
  history.addScrape(0, "a", scrape(1000, 0));
  history.addScrape(2000, "a", scrape(1000, 100));
  history.addScrape(4000, "a", scrape(1000, 100));
  const points = history.current()?.points.map(({ requests, p50 }) => [requests, p50]);
  assert.deepEqual(points, [
    [50, 0.002],
    [0, undefined],
  ]);
});

test("long polls count as requests but have no latency", () => {
  const history = new History();
  history.addScrape(0, "a", []);
  history.addScrape(1000, "a", scrape(0, 5, "changes"));
  const point = history.current()?.points[0];
  assert.deepEqual([point?.requests, point?.p99], [5, undefined]);
});

test("counters of different processes are never subtracted", () => {
  const history = new History();
  history.addScrape(0, "a", scrape(1000, 0));
  history.addScrape(2000, "b", scrape(1, 0));
  history.addScrape(4000, "a", scrape(1004, 0));
  assert.deepEqual(
    history.current()?.points.map(({ requests }) => requests),
    [1],
  );
  history.addScrape(20_000, "b", scrape(1, 0));
  assert.equal(history.current()?.id, "b");
});

test("a line breaks at an unknown value and at a pause", () => {
  const lengths = runs([0, 1, 2, 3, 60_000], [1, 1, undefined, 1, 1]).map((run) => run.length);
  assert.deepEqual(lengths, [2, 1, 1]);
});
