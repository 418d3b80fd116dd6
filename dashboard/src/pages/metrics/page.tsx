import { Monitored } from "../../components/monitored";
import { Empty, Notice } from "../../components/notice";
import { seriesColor } from "../../lib/colors";
import { latency, number } from "../../lib/format";
import { type Monitor, REFRESH_MS } from "../../lib/monitor";
import { byName } from "../../lib/shards";
import type { PageProps } from "..";
import { Chart } from "./chart";
import type { Point } from "./history";

export function MetricsPage({ monitor }: PageProps) {
  const { history, topology } = monitor;
  const points = history.current()?.points ?? [];
  const times = points.map(({ time }) => time);
  const line = (name: string, key: keyof Point, color: string) => ({
    name,
    color,
    values: points.map((point) => point[key]),
  });
  const scope = topology.data?.kind === "Server" ? "This server" : "This node";
  return (
    <Monitored monitor={monitor}>
      {history.processes.length > 1 && (
        <Notice tone="warning">
          Several processes have responded, because of a restart or a load balancer. The charts follow one of them.
        </Notice>
      )}
      <div class="columns level">
        <Chart
          title="Requests"
          caption={`${scope}, per second`}
          times={times}
          series={[line("All", "requests", seriesColor(0)), line("Failed", "errors", "var(--bad)")]}
          format={number}
          floor={4}
        />
        <Chart
          title="Latency"
          caption={`${scope}, estimated from a histogram`}
          times={times}
          series={[line("p50", "p50", seriesColor(1)), line("p99", "p99", seriesColor(2))]}
          format={latency}
          floor={1e-3}
        />
        <Chart
          title="Workload"
          caption={`${scope}, requests per second`}
          times={times}
          series={[
            line("Reads", "reads", seriesColor(4)),
            line("Writes", "writes", seriesColor(3)),
            line("Endpoints and APIs", "calls", seriesColor(5)),
          ]}
          format={number}
          floor={4}
        />
        <Lag monitor={monitor} />
      </div>
      <small>
        This tab takes a sample every {REFRESH_MS / 1000} seconds while it is visible, and keeps 15 minutes. Use
        Prometheus for a longer history.
      </small>
    </Monitored>
  );
}

function Lag({ monitor: { cluster, history } }: { monitor: Monitor }) {
  if (!cluster) return <Empty title="No replication lag to show">Only the nodes of a cluster report it.</Empty>;
  const series = byName(cluster.status.nodes).map(({ name }, index) => ({
    name,
    color: seriesColor(index),
    values: history.lag.map(({ nodes }) => nodes.get(name)),
  }));
  const times = history.lag.map(({ time }) => time);
  return (
    <Chart
      title="Replication lag"
      caption="All nodes, in log entries"
      times={times}
      series={series}
      format={number}
      floor={4}
    />
  );
}
