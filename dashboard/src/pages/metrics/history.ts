import type { NodeStatus } from "../../api/types";
import { isUnreachable } from "../../lib/health";
import { buckets, quantile, type Sample, total } from "./openmetrics";

const RETENTION_MS = 15 * 60_000;
/** A process that has not responded for this long has probably stopped. */
const STALE_MS = 10_000;

const DURATION = "pliantdb_operation_duration_seconds";
/** These wait for an event or run long by design, so their duration is not a latency. */
const WAITING = ["changes", "subscribe", "backup", "task", "internal"];
const READS = ["get", "list", "count", "query", "reduce", "reduce_grouped", "get_key", "list_keys"];
const WRITES = ["transact", "patch", "delete_matching", "change_key"];
const CALLS = ["endpoint", "call"];

/** Rates per second and latencies in seconds, since the previous scrape. */
export interface Point {
  time: number;
  requests: number;
  errors: number;
  reads: number;
  writes: number;
  calls: number;
  p50: number | undefined;
  p99: number | undefined;
}

export interface Process {
  id: string;
  /** The time and the samples of the latest scrape. */
  time: number;
  samples: Sample[];
  points: Point[];
}

/** The last 15 minutes of measurements. Nodes keep no history, so it starts when the page loads. */
export class History {
  processes: Process[] = [];
  /** The lag of each node in log entries. */
  lag: { time: number; nodes: Map<string, number | undefined> }[] = [];

  addScrape(time: number, id: string, samples: Sample[]) {
    const process = this.processes.find((known) => known.id === id);
    if (process) {
      const points = [...retain(process.points, time), toPoint(process, time, samples)];
      Object.assign(process, { time, samples, points });
    }
    this.processes = retain(process ? this.processes : [...this.processes, { id, time, samples, points: [] }], time);
  }

  addLag(time: number, nodes: NodeStatus[]) {
    const lagOf = (node: NodeStatus) => (isUnreachable(node) ? undefined : (node.lag ?? undefined));
    this.lag = [...retain(this.lag, time), { time, nodes: new Map(nodes.map((node) => [node.name, lagOf(node)])) }];
  }

  /** The first process that still responds, so that the charts do not alternate behind a load balancer. */
  current(): Process | undefined {
    const latest = Math.max(...this.processes.map(({ time }) => time));
    return this.processes.find(({ time }) => latest - time < STALE_MS);
  }
}

function retain<T extends { time: number }>(items: T[], now: number): T[] {
  return items.filter(({ time }) => now - time <= RETENTION_MS);
}

function toPoint(previous: Process, time: number, samples: Sample[]): Point {
  const seconds = Math.max(time - previous.time, 1) / 1000;
  const rate = (name: string, operations?: string[]) => {
    const isSelected = ({ labels }: Sample) => operations?.includes(labels.operation ?? "") ?? true;
    const count = (all: Sample[]) => total(all.filter(isSelected), name) ?? 0;
    return (count(samples) - count(previous.samples)) / seconds;
  };
  const latencies = (all: Sample[]) =>
    buckets(
      all.filter(({ labels }) => !WAITING.includes(labels.operation ?? "")),
      DURATION,
    );
  const [earlier, later] = [latencies(previous.samples), latencies(samples)];
  return {
    time,
    requests: rate(`${DURATION}_count`),
    errors: rate("pliantdb_operation_errors_total"),
    reads: rate(`${DURATION}_count`, READS),
    writes: rate(`${DURATION}_count`, WRITES),
    calls: rate(`${DURATION}_count`, CALLS),
    p50: quantile(0.5, earlier, later),
    p99: quantile(0.99, earlier, later),
  };
}
