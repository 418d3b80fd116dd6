import type { Maintenance } from "../../api/types";
import { Card } from "../../components/card";
import { Table } from "../../components/table";
import { dateTime, duration, words } from "../../lib/format";

/** The pending operations and the windows, as the PliantCluster has them. */
export function Schedule({ maintenance: { cluster, namespace, operations, windows } }: { maintenance: Maintenance }) {
  return (
    <>
      {operations.length > 0 && (
        <Card title="Pending operations">
          <Table
            headings={["Operation", "Reason", "Expected duration", "Start"]}
            items={operations}
            row={(operation) => (
              <tr key={operation.name}>
                <td>{operation.name}</td>
                <td>{operation.reason}</td>
                <td>{duration(operation.expectedSeconds)}</td>
                <td>{startOf(operation)}</td>
              </tr>
            )}
          />
        </Card>
      )}
      {windows.length > 0 && (
        <Card title={`Windows of ${namespace}/${cluster}`}>
          <Table
            headings={["Name", "Schedule", "Time zone", "Duration", "Allows"]}
            items={windows}
            row={(window) => (
              <tr key={window.name}>
                <td>{window.name}</td>
                <td>
                  <code>{window.start}</code>
                </td>
                <td>{window.timeZone}</td>
                <td>{window.duration}</td>
                <td>{window.allow.map(words).join(", ")}</td>
              </tr>
            )}
          />
        </Card>
      )}
    </>
  );
}

function startOf({ cancelled, message, nextWindow }: Maintenance["operations"][number]): string {
  if (cancelled) return "Cancelled; needs approval";
  return message ?? (nextWindow ? dateTime(nextWindow) : "Never: no window is long enough");
}
