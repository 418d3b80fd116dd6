import type { Maintenance } from "../../api/types";
import { Card } from "../../components/card";
import { Operations } from "../../components/operations";
import { Table } from "../../components/table";
import { words } from "../../lib/format";

/** The pending operations and the windows, as the PliantCluster has them. */
export function Schedule({ maintenance: { cluster, namespace, operations, windows } }: { maintenance: Maintenance }) {
  return (
    <>
      <Operations operations={operations} />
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
