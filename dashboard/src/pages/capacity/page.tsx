import { getJson } from "../../api/client";
import type { Capacity, Disk } from "../../api/types";
import { Card, Stats } from "../../components/card";
import { Monitored, NeedsCluster } from "../../components/monitored";
import { Empty, LoadState, Notice } from "../../components/notice";
import { Operations } from "../../components/operations";
import { Table } from "../../components/table";
import { seriesColor } from "../../lib/colors";
import { bytes, dateTime, duration, number, UNKNOWN } from "../../lib/format";
import { useMaintenance } from "../../lib/maintenance";
import { useResource } from "../../lib/resource";
import type { PageProps } from "..";
import { Chart } from "../metrics/chart";
import { timeline } from "./series";

const REFRESH_MS = 10_000;
/** Old samples can be twelve hours apart, and the points of the forecast weeks. */
const OVER_DAYS = { formatTime: dateTime, maxGapMs: Number.POSITIVE_INFINITY };

const percent = (value: number | null | undefined) => (value == null ? UNKNOWN : `${Math.round(value)}%`);
const usedPercent = (disk: Disk | null) => disk && Math.floor(Math.min((100 * disk.usedBytes) / disk.usableBytes, 100));

export function CapacityPage({ monitor }: PageProps) {
  return (
    <Monitored monitor={monitor}>
      {monitor.cluster ? <Usage /> : <NeedsCluster monitor={monitor} subject="a history of its capacity" />}
    </Monitored>
  );
}

function Usage() {
  const resource = useResource("capacity", (signal) => getJson<Capacity>("ui/api/capacity", signal), REFRESH_MS);
  const { data: maintenance } = useMaintenance();
  const sizing = maintenance?.operations.filter(({ kind }) => /Nodes|Volumes/.test(kind)) ?? [];
  return (
    <>
      <LoadState resource={resource} />
      {maintenance?.capacity?.limit && <Notice tone="warning">Limit: {maintenance.capacity.limit}.</Notice>}
      {maintenance?.capacity?.recommendations?.map((advice) => (
        <Notice key={advice}>Recommended: {advice}.</Notice>
      ))}
      <Operations operations={sizing} />
      {resource.data && <Details capacity={resource.data} />}
    </>
  );
}

function Details({ capacity }: { capacity: Capacity }) {
  const now = capacity.history.at(-1);
  if (!now) return <Empty title="The nodes have not reported their disks yet" />;
  const { times, data, expectedData, disk, cpu, nodes } = timeline(capacity);
  const past = times.slice(0, data.length);
  const peak = capacity.projections.find((projection) => projection.nodes === now.nodes)?.cpuPercent;
  const fullIn = capacity.fullInSeconds;
  return (
    <>
      <Stats
        items={[
          ["Data", bytes(now.dataBytes), "One copy, on disk"],
          ["Fullest disk", percent(now.diskPercent), "Writes fail at 100%"],
          ["Full in", fullIn === null ? "Over 90 days" : duration(fullIn), "At the present size"],
          ["Peak CPU", percent(peak), "Busiest node, last week"],
        ]}
      />
      <div class="columns">
        <Chart
          title="Data"
          caption="One copy, on disk"
          times={times}
          present={past.length - 1}
          series={[
            { name: "Measured", color: seriesColor(0), values: data },
            { name: "Forecast", color: seriesColor(1), values: expectedData },
          ]}
          format={bytes}
          floor={1}
          {...OVER_DAYS}
        />
        <Chart
          title="Use"
          caption="Fullest disk and busiest node"
          times={past}
          series={[
            { name: "Disk", color: seriesColor(0), values: disk },
            { name: "CPU", color: seriesColor(1), values: cpu },
          ]}
          format={percent}
          floor={100}
          {...OVER_DAYS}
        />
        <Chart
          title="Cluster size"
          caption="Members"
          times={past}
          series={[{ name: "Nodes", color: seriesColor(0), values: nodes }]}
          format={number}
          floor={4}
          {...OVER_DAYS}
        />
        <Card title="Nodes">
          <Table
            headings={["Node", "Used", "Usable", "Disk", "CPU"]}
            numeric={["Used", "Usable", "Disk", "CPU"]}
            items={capacity.nodes}
            row={(node) => (
              <tr key={node.name}>
                <td>{node.name}</td>
                <td class="numeric">{bytes(node.disk?.usedBytes)}</td>
                <td class="numeric">{bytes(node.disk?.usableBytes)}</td>
                <td class="numeric">{percent(usedPercent(node.disk))}</td>
                <td class="numeric">{percent(node.cpuPercent)}</td>
              </tr>
            )}
          />
        </Card>
      </div>
      {capacity.databases.length > 0 && (
        <Card title="Databases">
          <Table
            headings={["Database", "Size", "Shards", "Peak cores"]}
            numeric={["Size", "Shards", "Peak cores"]}
            items={capacity.databases}
            row={(database) => (
              <tr key={database.name}>
                <td>{database.name}</td>
                <td class="numeric">{bytes(database.bytes)}</td>
                <td class="numeric">{database.shards}</td>
                <td class="numeric">{number(database.peakMillicores / 1000)}</td>
              </tr>
            )}
          />
        </Card>
      )}
    </>
  );
}
