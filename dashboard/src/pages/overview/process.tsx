import { Card, Stats } from "../../components/card";
import { useDatabases } from "../../components/name-picker";
import { Notice } from "../../components/notice";
import { Table } from "../../components/table";
import { bytes, duration, number } from "../../lib/format";
import type { Monitor } from "../../lib/monitor";
import { href } from "../../lib/route";
import { total } from "../metrics/openmetrics";

/** The overview of a standalone node or a stateless server. */
export function ProcessOverview({ monitor }: { monitor: Monitor }) {
  const { names } = useDatabases(null);
  const process = monitor.history.current();
  const gauge = (name: string) => total(process?.samples ?? [], `pliantdb_${name}`);
  const hasStorage = monitor.topology.data?.kind === "Standalone";
  const row = (database: string) => (
    <tr key={database}>
      <td>{database}</td>
      <td class="row">
        <a href={href("documents", { database })}>Documents</a>
        <a href={href("endpoints", { database })}>Endpoints</a>
      </td>
    </tr>
  );
  return (
    <>
      {hasStorage && gauge("store_writable") === 0 && (
        <Notice tone="bad">This node refuses writes. Check its disk and its log.</Notice>
      )}
      <Stats
        items={[
          ["Requests per second", number(process?.points.at(-1)?.requests)],
          ["Connections", number(gauge("connections"))],
          hasStorage
            ? ["Free disk space", bytes(gauge("disk_free_bytes"))]
            : ["Response cache", bytes(gauge("response_cache_bytes"))],
          ...(hasStorage ? [["Uptime", duration(gauge("uptime_seconds"))] as [string, string]] : []),
        ]}
      />
      {names && (
        <Card title="Databases">
          <Table headings={["Name", "Open"]} items={names} row={row} />
        </Card>
      )}
      <Notice tone="neutral">
        {hasStorage
          ? "This node is standalone, so it holds all data itself and has no shards or replicas."
          : "This server is stateless. To see nodes and shards, open the dashboard of a storage node."}
      </Notice>
    </>
  );
}
