import { useState } from "preact/hooks";
import type { Cluster, Maintenance } from "../../api/types";
import { Card } from "../../components/card";
import { Monitored, NeedsCluster } from "../../components/monitored";
import { LoadState, Notice } from "../../components/notice";
import { dateTime, monthAndYear } from "../../lib/format";
import { useMaintenance } from "../../lib/maintenance";
import type { PageProps } from "..";
import { Agenda } from "./agenda";
import { Calendar } from "./calendar";
import { addDays, addMonths, eventsOn, monthGrid, toEvents } from "./events";
import { NextWindows } from "./next-windows";
import { Schedule } from "./schedule";

export function MaintenancePage({ monitor }: PageProps) {
  return (
    <Monitored monitor={monitor}>
      {monitor.cluster ? (
        <Windows cluster={monitor.cluster} />
      ) : (
        <NeedsCluster monitor={monitor} subject="maintenance windows" />
      )}
    </Monitored>
  );
}

function Windows({ cluster }: { cluster: Cluster }) {
  const today = addDays(new Date(), 0);
  const [day, setDay] = useState(today);
  const resource = useMaintenance(monthGrid(day)[0]);
  const maintenance = resource.data;
  const events = toEvents(maintenance, cluster.rebalance?.plan, Date.now());
  const controls = (
    <div class="row">
      <button type="button" aria-label="Previous month" onClick={() => setDay(addMonths(day, -1))}>
        ‹
      </button>
      <button type="button" onClick={() => setDay(today)}>
        Today
      </button>
      <button type="button" aria-label="Next month" onClick={() => setDay(addMonths(day, 1))}>
        ›
      </button>
    </div>
  );
  return (
    <>
      <div class="columns wide-left">
        <Card title={monthAndYear(day)} extra={controls}>
          <Calendar selected={day} events={events} onSelect={setDay} />
        </Card>
        <div class="stack">
          <Agenda day={day} events={eventsOn(events, day)} />
          {maintenance && <NextWindows openings={maintenance.openings} />}
          <LoadState resource={resource} />
          {maintenance !== undefined && <Remarks maintenance={maintenance} />}
        </div>
      </div>
      {maintenance && <Schedule maintenance={maintenance} />}
    </>
  );
}

function Remarks({ maintenance }: { maintenance: Maintenance | null }) {
  if (!maintenance) {
    return (
      <Notice>
        A node knows only the permit of its rebalancing plan. To see the windows of a PliantCluster, run{" "}
        <code>kubectl pliant dashboard</code>.
      </Notice>
    );
  }
  const { errors, windows, truncated, openings } = maintenance;
  const last = openings.at(-1)?.closes;
  if (errors.length) return <Notice tone="bad">The windows are invalid: {errors.join("; ")}</Notice>;
  if (!windows.length) return <Notice>This cluster has no maintenance windows, so no operation waits for one.</Notice>;
  return truncated && last ? (
    <Notice>The windows open too often to list them all. Those after {dateTime(last)} are omitted.</Notice>
  ) : null;
}
